package scheduler

import "time"

// After an activation, all users reconnect at about the same time, and each
// user's first login bumps the mailbox's UIDs. The bump looks like a change,
// and a mailbox's first job in an activation compares every message. Those jobs
// cost more than the logins themselves, so we postpone them until the login
// storm is over.

const (
	// maxStormWait limits how long jobs wait for a login storm. It's shorter
	// than slowThreshold because the user may also have made real changes.
	maxStormWait = 40 * time.Second
	// minStormSize is the smallest number of mailboxes whose jobs would slow
	// down logins.
	minStormSize = 7

	// After a switchover, jobs that can wait are held for holdPerUser times the
	// number of mailboxes, up to maxHold.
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
// jobs for those mailboxes should keep waiting.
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
// users are probably still reconnecting. It relies on elapsed time because most
// of these logins are exempt from the UID bump, which leaves loginStorm nothing
// to count.
func (p *Pair) areUsersReconnecting(mailboxes int, current round) bool {
	hold := min(time.Duration(mailboxes)*holdPerUser, maxHold)
	return mailboxes >= minStormSize && !current.isSwitching && current.began.Sub(p.switchedAt) < hold
}

// changedByUIDBump reports whether a first login could explain the change in
// the mailbox's fingerprints. That's the case if it was last synced in an
// earlier activation, and since then only the active server's indexes have
// changed, without any deliveries.
func (a *account) changedByUIDBump(current round) bool {
	previous := a.last.Fingerprints
	wasInSync := a.err == nil && previous.IsKnown() && a.last.Activation != current.activation
	hasChanged := a.seen[current.active].IndexPart() != previous[current.active].IndexPart()
	hasNoNewMail := a.seen[current.active].DeliveryPart() == previous[current.active].DeliveryPart()
	isPassiveUnchanged := a.seen[current.passive].IndexPart() == previous[current.passive].IndexPart()
	return wasInSync && a.seen.IsKnown() && hasChanged && hasNoNewMail && isPassiveUnchanged
}
