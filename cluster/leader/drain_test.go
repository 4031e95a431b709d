package leader

import (
	"testing"
	"time"

	"mailraft/cluster"
)

func TestIsCatchingUp(t *testing.T) {
	const now = time.Hour
	current := cluster.Heartbeat{Member: 1, Lag: passLagMax, At: now}
	for _, c := range []struct {
		name   string
		report cluster.Heartbeat
		want   bool
	}{
		{"caught up", current, false},
		{"as far behind as a member that is up", cluster.Heartbeat{Member: 2, Lag: cluster.LagMax, At: now}, true},
		{"far behind", cluster.Heartbeat{Member: 2, Lag: cluster.LagMax + 1, At: now - time.Second}, true},
		{"far behind and silent", cluster.Heartbeat{Member: 2, Lag: cluster.LagMax + 1, At: now - cluster.LeaseMax}, false},
	} {
		if got := isCatchingUp(byMember(current, c.report), now); got != c.want {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}

func TestPauseBetweenPasses(t *testing.T) {
	const now = 1000 * time.Hour // a host that was started long ago
	for _, c := range []struct {
		name string
		last pass
		want bool
	}{
		{"first pass of the term", pass{}, false},
		{"short pass that has just ended", pass{took: time.Millisecond, ended: now - passPause/2}, true},
		{"short pass that ended a while ago", pass{took: time.Millisecond, ended: now - passPause}, false},
		{"long pass that ended a while ago", pass{took: time.Minute, ended: now - 9*time.Minute}, true},
		{"long pass that ended ten times its duration ago", pass{took: time.Minute, ended: now - 10*time.Minute}, false},
	} {
		if got := c.last.mustWait(now); got != c.want {
			t.Errorf("%s: mustWait is %v, want %v", c.name, got, c.want)
		}
	}
}
