package limit

import (
	"sync"
	"time"
)

// HangTime is how long a write must have been running before it counts as hanging.
const HangTime = 10 * time.Second

// Stopwatch measures writes that follow each other. A slow or frozen disk returns no errors, so only
// this measurement lets the status name it. The zero value is ready to use.
type Stopwatch struct {
	mu           sync.Mutex    // guards all fields
	began, ended time.Time     // of the last write; began is zero while no write runs
	last, before time.Duration // taken by the last two writes
}

// Start records that a write begins.
func (w *Stopwatch) Start() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.began = time.Now()
}

// Stop records that the write has ended.
func (w *Stopwatch) Stop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.before, w.last = w.last, time.Since(w.began)
	w.began, w.ended = time.Time{}, time.Now()
}

// Delay returns how long writes take at present, or 0 if there were none lately. Unless a write hangs, it is the
// shorter of the last two, because a healthy disk also pauses now and then.
func (w *Stopwatch) Delay() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case !w.began.IsZero() && time.Since(w.began) >= HangTime:
		return time.Since(w.began)
	case time.Since(w.ended) > 2*HangTime:
		return 0
	}
	return min(w.last, w.before)
}
