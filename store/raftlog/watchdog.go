package raftlog

import (
	"context"
	"fmt"
	"sync"
	"time"
)

// writeTimeout is how long a write to the log may take. Raft doesn't detect
// hung writes itself (hashicorp/raft #503).
const writeTimeout = 10 * time.Second

// maxTicks is the number of watchdog ticks in writeTimeout. A hung write is
// detected at most one tick after the timeout.
const maxTicks = 10

// watchdog stops the process if a write to the log hangs. Otherwise, a leader
// with a hung disk would keep sending heartbeats and remain leader, even though
// it can't commit anything.
//
// It counts ticks instead of reading a clock, so that pausing the process or VM
// doesn't cause a false timeout. A ticker only delivers one tick for the whole
// pause.
type watchdog struct {
	fatal   func(error)
	quit    context.CancelFunc // stops run
	running sync.WaitGroup

	mu      sync.Mutex
	pending map[*pendingWrite]struct{}
}

type pendingWrite struct {
	what  string
	ticks int
}

// newWatchdog starts a watchdog. t must tick maxTicks times per writeTimeout.
func newWatchdog(t *time.Ticker, fatal func(error)) *watchdog {
	ctx, quit := context.WithCancel(context.Background())
	w := &watchdog{fatal: fatal, quit: quit, pending: map[*pendingWrite]struct{}{}}
	w.running.Go(func() { w.run(ctx, t) })
	return w
}

// begin starts timing a write. The caller must call the returned function when
// the write finishes.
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
				w.fatal(fmt.Errorf("%s: timed out after %v, disk is not responding", what, writeTimeout))
				return
			}
		}
	}
}

// countTick advances every pending write by one tick. If one has timed out,
// over is true and what describes it.
func (w *watchdog) countTick() (what string, over bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for p := range w.pending {
		p.ticks++
		if p.ticks > maxTicks {
			what, over = p.what, true
		}
	}
	return what, over
}

func (w *watchdog) stop() {
	w.quit()
	w.running.Wait()
}
