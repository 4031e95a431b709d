package bench

import (
	"testing"
	"time"
)

// runWithCurve returns a one-hour run in which every resource on every host
// follows curve.
func runWithCurve(curve func(minute int) int) *EnduranceRun {
	c := &EnduranceRun{Time: time.Hour}
	for minute := range 60 {
		values := map[string]float64{}
		for _, r := range resources {
			values[r.source] = float64(curve(minute))
		}
		for host := range hostNames {
			c.Samples = append(c.Samples, Sample{At: time.Duration(minute) * time.Minute, Host: host, Values: values})
		}
	}
	return c
}

func TestSteadyGrowthFailsTheRun(t *testing.T) {
	if runWithCurve(func(minute int) int { return 100 + minute }).checkGrowth() == nil {
		t.Error("a leak of 1 % a minute was not detected")
	}
}

func TestWarmUpAndFluctuationAreNotGrowth(t *testing.T) {
	if err := runWithCurve(func(minute int) int { return 10*min(minute, 14) + 20*(minute%7) }).checkGrowth(); err != nil {
		t.Error(err)
	}
}

func TestMemoryJumpCountsAsWarmUpOnlyInShortRun(t *testing.T) {
	for stretch, wantsError := range map[time.Duration]bool{1: false, 2: true} {
		c := runWithCurve(func(int) int { return 100 })
		c.Time *= stretch
		for i, s := range c.Samples {
			c.Samples[i].At *= stretch
			s.Values["process_resident_memory_bytes"] = 150 * megabyte
			if s.At > 40*time.Minute {
				s.Values["process_resident_memory_bytes"] = 180 * megabyte
			}
		}
		if err := c.checkGrowth(); (err != nil) != wantsError {
			t.Errorf("a run of %s: %v", c.Time, err)
		}
	}
}

func TestRaftLogFileMayDoubleOnlyOnce(t *testing.T) {
	const journal = 1 << 20
	for size, wantsError := range map[float64]bool{4 << 20: false, 8 << 20: true} {
		c := runWithCurve(func(int) int { return 100 })
		for _, s := range c.Samples {
			s.Values["raft"] = journal + 2<<20
			if s.At > 40*time.Minute {
				s.Values["raft"] = journal + size
			}
		}

		if err := c.checkGrowth(); (err != nil) != wantsError {
			t.Errorf("from 2 MiB to %.0f bytes: %v", size, err)
		}
	}
}

func TestServiceStateMayOnlyGrowWithUserChanges(t *testing.T) {
	for changes, wantsError := range map[int]bool{7000: false, 700: true} {
		c := runWithCurve(func(int) int { return 100 })
		c.Changes = changes
		for _, s := range c.Samples {
			s.Values["service_records"] = 150e3 + 2e3*s.At.Minutes()
		}

		if err := c.checkGrowth(); (err != nil) != wantsError {
			t.Errorf("2 KB a minute with %d changes: %v", changes, err)
		}
	}
}

func TestAServiceWithoutSamplesFailsTheRun(t *testing.T) {
	c := runWithCurve(func(int) int { return 100 })
	for _, s := range c.Samples {
		delete(s.Values, "service_memory")
	}
	if c.checkGrowth() == nil {
		t.Error("a resource that was never measured was reported as constant")
	}
}
