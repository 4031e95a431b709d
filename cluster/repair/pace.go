package repair

import (
	"context"
	"sync"
	"time"

	"mailraft/internal/await"
)

// Repair shares the disk, the network and the processors with the mail that is being accepted and
// delivered. This file has its two brakes: one for bytes, and one for processor time.

// rateLimiter limits background work to a number of bytes per second.
type rateLimiter struct {
	rate int64 // bytes per second

	mu   sync.Mutex
	free time.Time // when the next call of wait may return
}

// wait returns true when the next n bytes may be processed, and false if ctx ends
// first. The pause for these n bytes is taken by the next call, so that a single
// large content is not delayed.
func (l *rateLimiter) wait(ctx context.Context, n int64) bool {
	l.mu.Lock()
	now := time.Now()
	if l.free.Before(now) {
		l.free = now
	}
	pause := l.free.Sub(now)
	l.free = l.free.Add(time.Duration(float64(n) / float64(l.rate) * float64(time.Second)))
	l.mu.Unlock()
	if pause <= 0 {
		return ctx.Err() == nil
	}
	return await.Sleep(ctx, pause)
}

// throttle keeps background work from slowing down mail. After a few milliseconds of
// work it pauses for twice as long. It must be used by one goroutine only.
type throttle struct {
	ctx   context.Context // ends all pauses
	begun time.Time       // the last pause ended at this time
}

func newThrottle(ctx context.Context) *throttle { return &throttle{ctx: ctx, begun: time.Now()} }

const (
	throttleAfter = 2 * time.Millisecond  // of work
	throttleMax   = 50 * time.Millisecond // of work that one pause makes up for; more was probably idle time
)

// pause sleeps if throttleAfter has passed since the last pause. It is cheap enough to be called
// for each row.
func (t *throttle) pause() {
	worked := time.Since(t.begun)
	if worked < throttleAfter {
		return
	}
	await.Sleep(t.ctx, 2*min(worked, throttleMax))
	t.begun = time.Now()
}
