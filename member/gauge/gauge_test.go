package gauge

import (
	"context"
	"runtime"
	"runtime/debug"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/member/config"

	"github.com/hashicorp/go-hclog"
)

// liveHeap must include memory allocated since the last garbage collection, and
// exclude memory that's no longer in use.
func TestLiveHeapIsCurrent(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // no other garbage collections
	runtime.GC()
	g := New(Config{Disk: &config.Disk{}, Levels: &config.Pressure{}})
	_, before := g.readHeap()
	g.memory.High = before + 32<<20
	held := make([]byte, 64<<20)
	if live := g.liveHeap(); live < g.memory.High {
		t.Errorf("liveHeap() = %d, want at least %d", live, g.memory.High)
	}
	runtime.KeepAlive(held)
	held = nil
	if live := g.liveHeap(); live >= g.memory.High {
		t.Errorf("liveHeap() = %d, which includes freed memory", live)
	}
}

func TestCountingResumesSoonAfterAStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		counts := 0
		g := New(Config{
			Disk:      &config.Disk{},
			Levels:    &config.Pressure{},
			FreeSpace: func() int64 { return 1 << 30 },
			CountActive: func(int64) int64 {
				if counts++; counts == 1 {
					time.Sleep(time.Minute)
				}
				return 0
			},
			OnChange: func() {},
			Logger:   hclog.NewNullLogger(),
		})
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
		defer cancel()
		g.Run(ctx)
		if counts < 2 {
			t.Error("the queue wasn't counted again")
		}
	})
}
