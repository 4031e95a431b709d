package main

import (
	"math"
	"runtime/debug"
	"testing"
)

func TestHeapGrowthShrinksAsLiveHeapGrows(t *testing.T) {
	for liveMB, want := range map[uint64]int{0: 300, 40: 300, 60: 200, 90: 100, 4000: 100} {
		if got := gcPercent(liveMB << 20); got != want {
			t.Errorf("%d MB live: got GC percent %d %%, want %d", liveMB, got, want)
		}
	}
}

// Each run of adaptGCPercent allocates the object that triggers the next one.
func TestReloadDoesNotStartHeapTuningAgain(t *testing.T) {
	t.Setenv("GOGC", "")
	if n := testing.AllocsPerRun(100, func() { tuneGarbageCollector(noMemoryLimit) }); n > 0 {
		t.Errorf("each reload allocates %v objects, want none", n)
	}
}

func TestReloadRemovesMemoryLimit(t *testing.T) {
	const readOnly = -1 // see debug.SetMemoryLimit
	t.Setenv("GOMEMLIMIT", "")
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(readOnly))

	tuneGarbageCollector(1 << 40)
	tuneGarbageCollector(noMemoryLimit)
	if got := debug.SetMemoryLimit(readOnly); got != math.MaxInt64 {
		t.Errorf("the memory limit is still %d bytes", got)
	}
}
