// Package await provides two helpers for background loops: a cancelable sleep
// and a non-blocking wakeup signal.
package await

import (
	"context"
	"time"
)

// Sleep waits for d and returns true. If ctx is done first, it returns false
// immediately.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// Signal wakes the goroutine that receives from c, which should have a buffer
// of one. It never blocks. If a signal is already pending, the two are
// coalesced.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
