package scheduler

import "time"

// After an activation, all users log in at once, and each first login raises the UIDs of its mailbox. That looks like a change, and
// the first job of an activation compares all messages. These jobs cost more than the logins, so they wait until the crowd is in.

const (
	// crowdTime limits that wait. It is below patience, because a user may also have changed the mailbox meanwhile.
	crowdTime = 40 * time.Second
	// crowdMin is the number of mailboxes from which their jobs would delay logins.
	crowdMin = 7

	// After a planned switch, jobs that can wait do so for holdPerUser per mailbox, up to maxHold.
	holdPerUser = 150 * time.Millisecond
	maxHold     = 15 * time.Second
)

// crowd follows the first logins of an activation.
type crowd struct {
	activation uint64
	beganAt    time.Time
	size       int       // the mailboxes for which followsRaise held in the last round
	grownAt    time.Time // the last round that has found more of them
}

// isArriving takes the size of the crowd in a round, and reports whether its jobs must wait.
func (c *crowd) isArriving(size int, current round) bool {
	if c.activation != current.activation {
		*c = crowd{activation: current.activation, beganAt: current.began}
	}
	if size > c.size {
		c.grownAt = current.began
	}
	c.size = size

	isGrowing := current.began.Sub(c.grownAt) < 2*current.length
	isEarly := current.began.Sub(c.beganAt) < crowdTime
	return size >= crowdMin && isGrowing && isEarly && !current.isSwitching
}

// areUsersReconnecting reports whether a planned switch has only just ended. It
// goes by the clock because waived logins raise nothing that we could count.
func (p *Pair) areUsersReconnecting(mailboxes int, current round) bool {
	hold := min(time.Duration(mailboxes)*holdPerUser, maxHold)
	return mailboxes >= crowdMin && !current.isSwitching && current.began.Sub(p.switchedAt) < hold
}

// followsRaise reports whether a first login explains why a mailbox needs a job. Its last job was in an earlier activation, and since
// then the passive server has not changed it, and the active one has got no delivery.
func (a *account) followsRaise(current round) bool {
	was := a.last.Fingerprints
	wasAtRest := a.err == nil && was.IsKnown() && a.last.Activation != current.activation
	hasChanged := a.seen[current.active].IndexPart() != was[current.active].IndexPart()
	hasNoNewMail := a.seen[current.active].DeliveryPart() == was[current.active].DeliveryPart()
	isPassiveUnchanged := a.seen[current.passive].IndexPart() == was[current.passive].IndexPart()
	return wasAtRest && a.seen.IsKnown() && hasChanged && hasNoNewMail && isPassiveUnchanged
}
