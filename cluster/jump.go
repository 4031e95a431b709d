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
// jumping relative to its boot time, and reports this in its lease requests.

// maxJump is the largest forward jump that the cluster time follows immediately.
const maxJump = 10 * time.Minute

// maxStartupStep is the longest apparent outage that we accept without waiting.
// Hosts that booted with the wrong time are indistinguishable from hosts that
// were powered off.
const maxStartupStep = 24 * time.Hour

// jumpDetector reads the local wall clock and detects large forward jumps.
type jumpDetector struct {
	clock   Clock
	applied func() (uint64, mail.Time) // index and cluster time of the last applied entry

	mu     sync.Mutex
	bootAt mail.Time // wall-clock time of the host's boot, as calculated before any jump
}

func newJumpDetector(clock Clock, applied func() (uint64, mail.Time)) *jumpDetector {
	return &jumpDetector{clock: clock, applied: applied, bootAt: clock.Wall().Add(-clock.Boot())}
}

// read samples the wall clock. After a jump, readings are marked as jumped
// until the clock is set back or the cluster time catches up with it.
func (d *jumpDetector) read() reading {
	_, clusterTime := d.applied()
	d.mu.Lock()
	defer d.mu.Unlock()
	r := reading{wall: d.clock.Wall(), at: d.clock.Boot()}
	bootAt := r.wall.Add(-r.at)
	if r.wall.Sub(clusterTime) <= maxJump {
		d.bootAt = bootAt
	}
	r.jumped = bootAt.Sub(d.bootAt) > maxJump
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

func (k *timekeeper) startedAhead() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	wall, boot := k.clock.Wall(), k.clock.Boot()
	for _, r := range k.readings {
		if !r.jumped && r.agreesWith(wall, boot) {
			return wall.Sub(k.timeAt(boot)) > maxStartupStep
		}
	}
	return false
}
