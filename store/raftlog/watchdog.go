package raftlog

import (
	"context"
	"fmt"
	"sync"
	"time"
)

// hangTime limits how long a write to the log may take. Raft does not notice a longer one (hashicorp/raft #503).
const hangTime = 10 * time.Second

// ticksMax is how many ticks a write may take. The time limit is divided into ticksMax
// ticks, so that a hanging write is noticed after the limit, at most one tick late.
const ticksMax = 10

// watchdog stops the process if a write to the log does not end. Otherwise a leader with a hanging
// disk would keep sending heartbeats and stay the leader, although it can commit nothing.
//
// The watchdog counts ticks instead of reading a clock, because a clock also counts the time while
// the process or the virtual machine was paused. A ticker drops all ticks of a pause except one.
type watchdog struct {
	fatal   func(error)
	quit    context.CancelFunc // ends run
	running sync.WaitGroup

	mu      sync.Mutex
	pending map[*pendingWrite]struct{}
}

type pendingWrite struct {
	what  string
	ticks int
}

// newWatchdog starts a watchdog. t must tick ticksMax times in hangTime.
func newWatchdog(t *time.Ticker, fatal func(error)) *watchdog {
	ctx, quit := context.WithCancel(context.Background())
	w := &watchdog{fatal: fatal, quit: quit, pending: map[*pendingWrite]struct{}{}}
	w.running.Go(func() { w.run(ctx, t) })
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

func (w *watchdog) run(ctx context.Context, t *time.Ticker) {
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
			if what, over := w.countTick(); over {
				w.fatal(fmt.Errorf("%s: timed out after %v, disk is not responding", what, hangTime))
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
	w.quit()
	w.running.Wait()
}
