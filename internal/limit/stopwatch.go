package limit

import (
	"sync"
	"time"
)

// HangThreshold is how long a write can run before it's considered hung.
const HangThreshold = 10 * time.Second

// Stopwatch measures the latency of consecutive, non-overlapping disk writes. A
// slow or frozen disk doesn't return errors, so timing is the only way to
// report it in the status. The zero value is ready to use, and a Stopwatch is
// safe for concurrent use.
type Stopwatch struct {
	mu             sync.Mutex    // guards all fields
	began, ended   time.Time     // start of the current write (zero if none) and end of the last one
	last, previous time.Duration // durations of the last write and the one before it
}

// Start records the start of a write.
func (w *Stopwatch) Start() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.began = time.Now()
}

// Stop records the end of the current write.
func (w *Stopwatch) Stop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.previous, w.last = w.last, time.Since(w.began)
	w.began, w.ended = time.Time{}, time.Now()
}

// Latency returns the current write latency. If a write is hung, that's the
// time it has taken so far. Otherwise it's the shorter of the last two writes,
// since even a healthy disk stalls occasionally, or 0 if no write has finished
// within twice HangThreshold.
func (w *Stopwatch) Latency() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case !w.began.IsZero() && time.Since(w.began) >= HangThreshold:
		return time.Since(w.began)
	case time.Since(w.ended) > 2*HangThreshold:
		return 0
	}
	return min(w.last, w.previous)
}
