// Package await has the two ways in which background loops wait: for a time, or for a signal from another goroutine.
package await

import (
	"context"
	"time"
)

// Sleep waits for d. It returns false if ctx ends first.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// Signal wakes the goroutine that receives from c, a channel with room for one element. It never blocks: signals that
// were not received yet count as one.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
