package datadir

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestRestartLoop(t *testing.T) {
	const nothing = 0
	for name, c := range map[string]struct {
		inFlight []uint64 // the message that each process is delivering when it dies
		isKilled bool
		runTime  time.Duration
		want     bool
	}{
		"killed three times":         {inFlight: []uint64{1, 1, 1}, isKilled: true, want: true},
		"also killed while starting": {inFlight: []uint64{1, nothing, 1, nothing, 1}, isKilled: true, want: true},
		"killed twice":               {inFlight: []uint64{1, 1}, isKilled: true},
		"killed, but makes headway":  {inFlight: []uint64{1, 2, 3, 4}, isKilled: true},
		"killed after long runs":     {inFlight: []uint64{1, 1, 1}, isKilled: true, runTime: time.Hour},
		"stopped in order":           {inFlight: []uint64{1, 1, 1, 1}},
	} {
		synctest.Test(t, func(t *testing.T) {
			dir := t.TempDir()
			start := func() *InFlight {
				fl, err := OpenInFlight(dir, false, func(err error) { t.Error(err) })
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() { fl.f.Close() })
				return fl
			}
			for _, n := range c.inFlight {
				fl := start()
				if n != nothing {
					fl.Track(messageID(n), 1)
				}
				time.Sleep(c.runTime)
				if !c.isKilled {
					_ = fl.Close()
				}
			}
			fl, next := start(), start() // a process that delivers nothing doesn't break the loop
			if fl.InRestartLoop() != c.want || next.InRestartLoop() != c.want {
				t.Errorf("%s: InRestartLoop() != %v", name, c.want)
			}
			time.Sleep(2 * stableUptime)
			if fl.InRestartLoop() || start().InRestartLoop() {
				t.Errorf("%s: restart loop wasn't cleared", name)
			}
		})
	}
}

// A witness doesn't deliver mail, so the only sign of a restart loop is a
// series of short runs.
func TestFlappingIsDetectedWithoutDeliveries(t *testing.T) {
	for name, c := range map[string]struct {
		processes int
		isKilled  bool
		runTime   time.Duration
		want      bool
	}{
		"killed five times":      {processes: 5, isKilled: true, want: true},
		"killed four times":      {processes: 4, isKilled: true},
		"killed after long runs": {processes: 5, isKilled: true, runTime: time.Hour},
		"stopped in order":       {processes: 5},
	} {
		synctest.Test(t, func(t *testing.T) {
			dir := t.TempDir()
			start := func() *InFlight {
				fl, err := OpenInFlight(dir, false, func(err error) { t.Error(err) })
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() { fl.f.Close() })
				return fl
			}
			for range c.processes {
				fl := start()
				time.Sleep(c.runTime)
				if !c.isKilled {
					_ = fl.Close()
				}
			}
			fl := start()
			if fl.IsFlapping() != c.want {
				t.Errorf("%s: IsFlapping() != %v", name, c.want)
			}
			time.Sleep(2 * stableUptime)
			if fl.IsFlapping() || start().IsFlapping() {
				t.Errorf("%s: flapping wasn't cleared", name)
			}
		})
	}
}

// A message can be what gets the process killed, for example by exceeding a
// memory limit. It mustn't go on to take down one member after another.
func TestRestartLoopCountsAsOneCrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		for kills, want := range []int{0, 0, 0, 1, 0} {
			fl, err := OpenInFlight(dir, false, func(err error) { t.Error(err) })
			if err != nil {
				t.Fatal(err)
			}
			if got := len(fl.PendingFaults()); got != want {
				t.Errorf("after %d kills, reported %d messages, want %d", kills, got, want)
			}
			fl.Track(messageID(1), 1)
			fl.f.Close()
		}
	})
}
