package repair

import (
	"context"
	"sync"
	"time"

	"mailraft/internal/await"
)

// Repair competes with live mail for disk, network and CPU. This file provides
// two ways to slow it down: rateLimiter limits bytes per second, and throttle
// limits CPU time.

// rateLimiter limits background work to a fixed number of bytes per second. It
// is safe for concurrent use.
type rateLimiter struct {
	rate int64 // bytes per second

	mu      sync.Mutex
	readyAt time.Time // earliest time at which the next call to wait may return
}

// wait blocks until n bytes may be processed. It returns false if ctx is done
// first. The delay for these bytes is charged to the next call, so a single
// large item doesn't have to wait.
func (l *rateLimiter) wait(ctx context.Context, n int64) bool {
	l.mu.Lock()
	now := time.Now()
	if l.readyAt.Before(now) {
		l.readyAt = now
	}
	delay := l.readyAt.Sub(now)
	l.readyAt = l.readyAt.Add(time.Duration(float64(n) / float64(l.rate) * float64(time.Second)))
	l.mu.Unlock()
	if delay <= 0 {
		return ctx.Err() == nil
	}
	return await.Sleep(ctx, delay)
}

// throttle limits a background loop to about a third of the time, by sleeping
// twice as long as the loop has worked. It is not safe for concurrent use.
type throttle struct {
	ctx     context.Context // cancellation interrupts any sleep
	resumed time.Time       // end of the last sleep
}

func newThrottle(ctx context.Context) *throttle { return &throttle{ctx: ctx, resumed: time.Now()} }

const (
	throttleAfter = 2 * time.Millisecond // minimum time to work between sleeps
	// maxCountedWork caps the work time counted per sleep, since a longer gap
	// was probably idle time.
	maxCountedWork = 50 * time.Millisecond
)

// yield sleeps if at least throttleAfter has passed since the last sleep. It's
// cheap enough to call on every iteration of a loop.
func (t *throttle) yield() {
	worked := time.Since(t.resumed)
	if worked < throttleAfter {
		return
	}
	await.Sleep(t.ctx, 2*min(worked, maxCountedWork))
	t.resumed = time.Now()
}
