package limit

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestStopwatchReportsOnlySustainedLatency(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w Stopwatch
		write := func(d time.Duration) {
			w.Start()
			time.Sleep(d)
			w.Stop()
		}
		for _, step := range []struct {
			name string
			do   func()
			want time.Duration
		}{
			{"one slow write", func() { write(4 * time.Second) }, 0},
			{"two slow writes", func() { write(5 * time.Second) }, 4 * time.Second},
			{"no write for long", func() { time.Sleep(time.Minute) }, 0},
			{"a write hangs", func() { w.Start(); time.Sleep(HangThreshold) }, HangThreshold},
			{"a fast write", func() { w.Stop(); write(0) }, 0},
		} {
			step.do()
			if got := w.Latency(); got != step.want {
				t.Errorf("%s: %s, want %s", step.name, got, step.want)
			}
		}
	})
}
