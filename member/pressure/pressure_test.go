package pressure

import (
	"runtime"
	"runtime/debug"
	"testing"

	"mailraft/member/config"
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
