package leader

import (
	"testing"
	"time"

	"mailraft/cluster"
)

func TestPassWaitsForASlowMember(t *testing.T) {
	const now, index = time.Hour, 1000
	current := cluster.Heartbeat{Member: 1, Applied: index, At: now}
	for _, c := range []struct {
		name   string
		report cluster.Heartbeat
		waited time.Duration
		want   bool
	}{
		{"it has applied the entries", cluster.Heartbeat{Member: 2, Applied: index, At: now}, 0, false},
		{"it lacks only other entries", cluster.Heartbeat{Member: 2, Applied: index, Lag: 5000, At: now}, 0, false},
		{"it lacks one of the entries", cluster.Heartbeat{Member: 2, Applied: index - 1, At: now - time.Second}, time.Second, true},
		{"it is silent", cluster.Heartbeat{Member: 2, At: now - cluster.MaxLease}, 0, false},
		{"it does not advance", cluster.Heartbeat{Member: 2, At: now}, cluster.MaxLease, false},
	} {
		if got := (pass{index: index, lastEntryAt: now - c.waited}).isAheadOfMembers(byMember(current, c.report), now); got != c.want {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}

func TestDelayBetweenPasses(t *testing.T) {
	const now = 1000 * time.Hour // a host that was started long ago
	for _, c := range []struct {
		name string
		last pass
		want bool
	}{
		{"first pass of the term", pass{}, false},
		{"short pass that has just ended", pass{workTime: time.Millisecond, lastEntryAt: now - minPassInterval/2}, true},
		{"short pass that ended a while ago", pass{workTime: time.Millisecond, lastEntryAt: now - minPassInterval}, false},
		{"long pass that ended a while ago", pass{workTime: time.Minute, lastEntryAt: now - 9*time.Minute}, true},
		{"long pass that ended ten times its duration ago", pass{workTime: time.Minute, lastEntryAt: now - 10*time.Minute}, false},
	} {
		if got := c.last.isTooSoon(now); got != c.want {
			t.Errorf("%s: isTooSoon is %v, want %v", c.name, got, c.want)
		}
	}
}
