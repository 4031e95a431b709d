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
// catch up.
//
// To tell the two cases apart, each member has a jumpDetector, and includes its
// reading (the wall clock, and whether it has jumped) in every lease request.
// The leader's timekeeper keeps each member's latest reading and decides in
// mayFollow whether to follow them.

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
// ahead of the cluster time, whether or not any member saw them jump. known is
// false if this member isn't the leader or no majority agrees on the time.
func (n *Node) ClocksJumped() (jumped, known bool) {
	clusterAhead, known := n.ClusterTimeAhead()
	clocksAhead := -clusterAhead
	return known && clocksAhead > maxJump, known
}

// StartedAhead reports whether the clocks were already more than maxStartupStep
// ahead of the cluster time when the members started, because either the
// cluster was off for that long or the hosts booted with the wrong time. It's
// only meaningful if ClocksJumped is true, and returns false if this member
// isn't the leader.
//
// The caller records this in the replicated state, so that mail doesn't expire
// as soon as the cluster time catches up.
func (n *Node) StartedAhead() bool {
	l := n.readyLeadership()
	return l != nil && l.time.startedAhead()
}

// startedAhead implements Node.StartedAhead. A clock that agrees with the
// leader's but never jumped must have been ahead from the start. One such
// reading is enough, even the leader's own. Its age doesn't matter, because
// agreesWith allows for the time since it was taken.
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
