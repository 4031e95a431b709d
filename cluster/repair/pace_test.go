package repair

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestThrottle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		r := throttle{ctx: ctx}
		for _, c := range []struct{ worked, want time.Duration }{
			{time.Hour, 2 * maxCountedWork},
			{throttleAfter / 2, 0},
			{throttleAfter / 2, 2 * throttleAfter},
			{3 * throttleAfter, 6 * throttleAfter},
			{time.Second, 2 * maxCountedWork},
		} {
			time.Sleep(c.worked)
			began := time.Now()
			r.yield()
			if got := time.Since(began); got != c.want {
				t.Errorf("the pause after %s of work took %s, want %s", c.worked, got, c.want)
			}
		}
		cancel()
		time.Sleep(throttleAfter)
		began := time.Now()
		if r.yield(); time.Since(began) != 0 {
			t.Error("yield slept although ctx was canceled")
		}
	})
}

func TestRateLimiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := rateLimiter{rate: 1000}
		start := time.Now()
		for range 11 {
			if !p.wait(t.Context(), 500) {
				t.Fatal("wait returned false before ctx was canceled")
			}
		}
		if took := time.Since(start); took != 5*time.Second {
			t.Errorf("10 × 500 bytes at 1000 a second took %v", took)
		}
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(100*time.Millisecond, cancel)
		if p.wait(ctx, 1); p.wait(ctx, 1) {
			t.Error("wait returned true after ctx was canceled")
		}
	})
}
