package raftlog

import (
	"fmt"
	"sync"
	"time"
)

// ticksMax is how many ticks a write may take. The time limit is divided into ticksMax
// ticks, so that a hanging write is noticed after the limit, at most one tick late.
const ticksMax = 10

// watchdog stops the process if a write to the log does not end. Otherwise a leader with a hanging
// disk would keep sending heartbeats and stay the leader, although it can commit nothing.
//
// The watchdog counts ticks instead of reading a clock, because a clock also counts the time while
// the process or the virtual machine was paused. A ticker drops all ticks of a pause except one.
type watchdog struct {
	hang  time.Duration // time limit of a write
	fatal func(error)
	quit  chan struct{} // closed to end run
	gone  chan struct{} // closed when run has ended
	once  sync.Once

	mu      sync.Mutex
	pending map[*pendingWrite]struct{}
}

type pendingWrite struct {
	what  string
	ticks int
}

func newWatchdog(hang time.Duration, ticker func(time.Duration) *time.Ticker, fatal func(error)) *watchdog {
	w := &watchdog{
		hang:    hang,
		fatal:   fatal,
		quit:    make(chan struct{}),
		gone:    make(chan struct{}),
		pending: map[*pendingWrite]struct{}{},
	}
	go w.run(ticker(hang / ticksMax))
	return w
}

// begin registers a write. The caller must call the returned function when the write has
// ended.
func (w *watchdog) begin(what string) func() {
	p := &pendingWrite{what: what}
	w.mu.Lock()
	w.pending[p] = struct{}{}
	w.mu.Unlock()
	return func() {
		w.mu.Lock()
		delete(w.pending, p)
		w.mu.Unlock()
	}
}

func (w *watchdog) run(t *time.Ticker) {
	defer close(w.gone)
	defer t.Stop()
	for {
		select {
		case <-w.quit:
			return
		case <-t.C:
			if what, over := w.countTick(); over {
				w.fatal(fmt.Errorf("%s: no result after %v, so the disk hangs", what, w.hang))
				return
			}
		}
	}
}

// countTick counts a tick for each pending write. If a write has taken too long, over is true and
// what describes the write.
func (w *watchdog) countTick() (what string, over bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for p := range w.pending {
		p.ticks++
		if p.ticks > ticksMax {
			what, over = p.what, true
		}
	}
	return what, over
}

func (w *watchdog) stop() {
	w.once.Do(func() { close(w.quit) })
	<-w.gone
}
