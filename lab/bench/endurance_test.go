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

func TestMemoryMayJumpButTheHeapMayNot(t *testing.T) {
	for _, test := range []struct {
		source        string
		before, after float64 // in megabytes
		wantsError    bool
	}{
		{source: "process_resident_memory_bytes", before: 120, after: 220},
		{source: "process_resident_memory_bytes", before: 340, after: 350, wantsError: true},
		{source: "test_own_heap_bytes", before: 11, after: 13},
		{source: "test_own_heap_bytes", before: 11, after: 16, wantsError: true},
	} {
		c := runWithCurve(func(int) int { return 100 })
		for _, s := range c.Samples {
			s.Values[test.source] = test.before * megabyte
			if s.At > 40*time.Minute {
				s.Values[test.source] = test.after * megabyte
			}
		}

		if err := c.checkGrowth(); (err != nil) != test.wantsError {
			t.Errorf("%+v: %v", test, err)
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

func TestOnlyLedgersMayGrowWithUserChanges(t *testing.T) {
	for _, test := range []struct {
		source     string
		changes    int
		wantsError bool
	}{
		{source: "service_ledgers", changes: 7000},
		{source: "service_ledgers", changes: 700, wantsError: true},
		{source: "service_records", changes: 7000, wantsError: true},
	} {
		c := runWithCurve(func(int) int { return 100 })
		c.Changes = test.changes
		for _, s := range c.Samples {
			s.Values[test.source] = 150e3 + 2e3*s.At.Minutes()
		}

		if err := c.checkGrowth(); (err != nil) != test.wantsError {
			t.Errorf("2 KB a minute, %+v: %v", test, err)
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
