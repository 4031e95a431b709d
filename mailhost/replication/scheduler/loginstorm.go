package scheduler

import "time"

// After an activation, all users reconnect at about the same time. Each user's
// first login triggers a UID bump, which raises the folders' next UIDs so that
// the new server can't reuse the old one's. The bump changes the mailbox's
// fingerprint and so triggers a job, which compares every message because it's
// the mailbox's first in this activation. Those jobs cost more than the logins
// themselves, so we postpone them until the login storm is over.

const (
	// maxStormWait limits how long jobs wait for a login storm. The user may
	// also have made real changes, so it's shorter than slowThreshold, the lag
	// at which we report a mailbox as behind.
	maxStormWait = 40 * time.Second
	// minStormSize is the smallest number of mailboxes whose jobs would slow
	// down logins.
	minStormSize = 7

	// After a switchover, users are assumed to be reconnecting for holdPerUser
	// times the number of mailboxes, up to maxHold.
	holdPerUser = 150 * time.Millisecond
	maxHold     = 15 * time.Second
)

// loginStorm tracks the wave of first logins in an activation.
type loginStorm struct {
	activation uint64
	beganAt    time.Time
	size       int       // mailboxes for which changedByUIDBump was true in the last round
	grownAt    time.Time // start of the last round in which size grew
}

// update records the storm's size in the current round, and reports whether the
// jobs for those mailboxes should keep waiting. They wait only while the storm
// is large, began recently and has grown within the last two rounds, and never
// during a switchover.
func (c *loginStorm) update(size int, current round) bool {
	if c.activation != current.activation {
		*c = loginStorm{activation: current.activation, beganAt: current.began}
	}
	if size > c.size {
		c.grownAt = current.began
	}
	c.size = size

	isGrowing := current.began.Sub(c.grownAt) < 2*current.length
	isEarly := current.began.Sub(c.beganAt) < maxStormWait
	return size >= minStormSize && isGrowing && isEarly && !current.isSwitching
}

// areUsersReconnecting reports whether a switchover finished so recently that
// users are probably still reconnecting. If so, chooseJobs postpones routine
// checks and most mailboxes' first job in the activation. It relies on elapsed
// time because most logins after a switchover skip the UID bump (see
// uidbump.go), which leaves loginStorm nothing to count.
func (p *Pair) areUsersReconnecting(mailboxes int, current round) bool {
	hold := min(time.Duration(mailboxes)*holdPerUser, maxHold)
	return mailboxes >= minStormSize && !current.isSwitching && current.began.Sub(p.switchedAt) < hold
}

// changedByUIDBump reports whether a first login could explain the change in
// the mailbox's fingerprints. That's the case if its last sync ran in an
// earlier activation (PushActivation), and since then only the active server's
// indexes have changed, without any deliveries.
func (a *account) changedByUIDBump(current round) bool {
	previous := a.checkpoint.Fingerprints
	wasSyncedEarlier := a.err == nil && previous.IsKnown() && a.checkpoint.PushActivation != current.activation
	hasChanged := a.fingerprints[current.active].IndexPart() != previous[current.active].IndexPart()
	hasNoNewMail := a.fingerprints[current.active].DeliveryPart() == previous[current.active].DeliveryPart()
	isPassiveUnchanged := a.fingerprints[current.passive].IndexPart() == previous[current.passive].IndexPart()
	return wasSyncedEarlier && a.fingerprints.IsKnown() && hasChanged && hasNoNewMail && isPassiveUnchanged
}
