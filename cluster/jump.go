package cluster

import (
	"sync"
	"time"

	"mailraft/internal/mail"
)

// Members usually share a time server, so their clocks will agree even when
// that server is wrong. Because the cluster time can't go backward, it mustn't
// immediately follow clocks that have all jumped forward. However, the clocks
// are also far ahead of the cluster time after an outage, and then it should
// catch up. To tell the two cases apart, each member watches for its wall clock
// jumping relative to its boot time (the time since the host started, which
// can't jump), and reports this in its lease requests. The leader then decides
// whether to follow the clocks, in timekeeper.mayFollow.

// maxJump is the largest forward jump that the cluster time follows immediately.
const maxJump = 10 * time.Minute

// maxStartupStep is the longest apparent outage after which the cluster time
// catches up with the clocks immediately. A longer one is treated like a jump,
// because hosts that booted with the wrong time look just like hosts that were
// powered off for that long.
const maxStartupStep = 24 * time.Hour

// jumpDetector reads the local wall clock and detects large forward jumps. The
// wall clock minus [Clock.SinceBoot] is the moment when the host started. That
// moment stays the same unless the wall clock is changed, so any shift in it is
// the size of the jump.
type jumpDetector struct {
	clock   Clock
	applied func() (uint64, mail.Time) // index and cluster time of the last applied entry

	mu             sync.Mutex
	baselineBootAt mail.Time // when the host started, as calculated before any jump
}

func newJumpDetector(clock Clock, applied func() (uint64, mail.Time)) *jumpDetector {
	return &jumpDetector{clock: clock, applied: applied, baselineBootAt: clock.Wall().Add(-clock.SinceBoot())}
}

// read samples the wall clock. After a jump, readings are marked as jumped
// until the clock is set back or the cluster time catches up with it.
func (d *jumpDetector) read() reading {
	_, clusterTime := d.applied()
	d.mu.Lock()
	defer d.mu.Unlock()
	r := reading{wall: d.clock.Wall(), at: d.clock.SinceBoot()}
	bootAt := r.wall.Add(-r.at)
	// As long as our clock isn't far ahead of the cluster time, accept it as
	// the new baseline.
	if r.wall.Sub(clusterTime) <= maxJump {
		d.baselineBootAt = bootAt
	}
	r.jumped = bootAt.Sub(d.baselineBootAt) > maxJump
	return r
}

// ClocksJumped reports whether the majority's clocks are more than maxJump
// ahead of the cluster time, meaning that it hasn't followed them yet. known is
// false if this member isn't the leader or no majority agrees on the time.
func (n *Node) ClocksJumped() (jumped, known bool) {
	clusterAhead, known := n.ClusterTimeAhead()
	clocksAhead := -clusterAhead
	return known && clocksAhead > maxJump, known
}

// StartedAhead reports whether the leader's clock is more than maxStartupStep
// ahead of the cluster time, and some member whose clock agrees with it saw no
// jump. That member's clock was already ahead when it started, so either the
// cluster was off for that long or the hosts booted with the wrong time. The
// leader records this so that mail doesn't expire as soon as the cluster time
// catches up. StartedAhead returns false if this member isn't the leader.
func (n *Node) StartedAhead() bool {
	l := n.readyLeadership()
	return l != nil && l.time.startedAhead()
}

// startedAhead implements Node.StartedAhead. It uses the latest clock reading
// from each member, however old, including the leader's own.
func (k *timekeeper) startedAhead() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	wall, sinceBoot := k.clock.Wall(), k.clock.SinceBoot()
	for _, r := range k.readings {
		if !r.jumped && r.agreesWith(wall, sinceBoot) {
			return wall.Sub(k.timeAt(sinceBoot)) > maxStartupStep
		}
	}
	return false
}
