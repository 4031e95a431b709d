package cluster

import (
	"sync"
	"time"

	"mailraft/internal/mail"
)

// All members usually have the same time server, so their clocks agree even if that server is wrong. The common
// time cannot go back, so it must not follow at once if all clocks jump ahead. After an outage the clocks are
// far ahead of the common time too, but then no clock has jumped. To tell the two apart, each member compares
// its wall clock with the time since its host was booted, and reports a jump with its lease requests.

// jumpMax is the largest jump of running clocks that the common time follows at once.
const jumpMax = 10 * time.Minute

// maxStartupStep is the longest apparent outage that is believed at once. Hosts
// that boot with wrong clocks look just like hosts that were switched off.
const maxStartupStep = 24 * time.Hour

// jumpDetector reads the wall clock of this member, and notices if it jumps ahead.
type jumpDetector struct {
	clock   Clock
	applied func() (uint64, mail.Time) // the index and the common time of the last applied entry

	mu     sync.Mutex
	bootAt mail.Time // when the host was started, by the wall clock before any jump
}

func newJumpDetector(clock Clock, applied func() (uint64, mail.Time)) *jumpDetector {
	return &jumpDetector{clock: clock, applied: applied, bootAt: clock.Wall().Add(-clock.Boot())}
}

// read returns the wall clock. It counts as jumped until it is set back, or the common time has followed it.
func (d *jumpDetector) read() reading {
	_, common := d.applied()
	d.mu.Lock()
	defer d.mu.Unlock()
	r := reading{wall: d.clock.Wall(), at: d.clock.Boot()}
	bootAt := r.wall.Add(-r.at)
	if r.wall.Sub(common) <= jumpMax {
		d.bootAt = bootAt
	}
	r.jumped = bootAt.Sub(d.bootAt) > jumpMax
	return r
}

// ClocksJumped reports whether the clocks of a majority have jumped ahead, and the common time has not followed
// them. known is false if this member does not lead, or if the clocks do not agree.
func (n *Node) ClocksJumped() (jumped, known bool) {
	commonAhead, known := n.Trusted()
	clocksAhead := -commonAhead
	return known && clocksAhead > jumpMax, known
}

// StartedAhead reports whether the leader's clock is more than maxStartupStep
// ahead of the common time, and some member showing that time saw no jump.
func (n *Node) StartedAhead() bool {
	l := n.readyLeadership()
	return l != nil && l.time.startedAhead()
}

func (k *timekeeper) startedAhead() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	wall, boot := k.clock.Wall(), k.clock.Boot()
	for _, r := range k.readings {
		if !r.jumped && r.shows(wall, boot) {
			return wall.Sub(k.timeAt(boot)) > maxStartupStep
		}
	}
	return false
}
