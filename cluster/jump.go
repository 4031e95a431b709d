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
// can't jump), and reports this in its lease requests.

// maxJump is the largest forward jump that the cluster time follows immediately.
const maxJump = 10 * time.Minute

// maxStartupStep is the longest apparent outage after which the cluster time
// catches up with the clocks immediately. A longer one is treated like a jump,
// because hosts that booted with the wrong time look just like hosts that were
// powered off for that long.
const maxStartupStep = 24 * time.Hour

// jumpDetector reads the local wall clock and detects large forward jumps.
// Subtracting the boot time from the wall clock gives the moment when the host
// started. That moment stays the same unless the wall clock is changed, so any
// shift in it is the size of the jump.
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
	clusterAhead, known := n.ClockOffset()
	clocksAhead := -clusterAhead
	return known && clocksAhead > maxJump, known
}

// StartedAhead reports whether the hosts may have booted with the wrong time:
// the leader's clock is more than maxStartupStep ahead of the cluster time, yet
// at least one member whose clock agrees with it didn't see a jump. It returns
// false if this member isn't the leader.
func (n *Node) StartedAhead() bool {
	l := n.readyLeadership()
	return l != nil && l.time.startedAhead()
}

// startedAhead implements Node.StartedAhead, using the latest clock reading
// from each member.
func (k *timekeeper) startedAhead() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	wall, boot := k.clock.Wall(), k.clock.SinceBoot()
	for _, r := range k.readings {
		if !r.jumped && r.agreesWith(wall, boot) {
			return wall.Sub(k.timeAt(boot)) > maxStartupStep
		}
	}
	return false
}
