package fsm

import (
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Mail is returned and deleted by its age. The time can make a large step, after an outage or because clocks
// are wrong, and all mail is then old at once. This file records such steps, so that they harm no mail.

const (
	// silenceMax is the longest time between two entries that is not an outage. The
	// leader writes one every second while there is a quorum.
	silenceMax = 10 * time.Minute
	// graceTime is how long queued mail is tried after an outage before it is returned.
	graceTime = time.Hour
	// jumpWait is how long a jump of the clocks must last before the common time follows it.
	jumpWait = time.Hour
)

// advanceTime sets the state machine time, which never goes back. A long pause between two entries means
// that the cluster had no quorum, or that the time has followed a jump of the clocks. No delivery and no
// failover was possible meanwhile. So queued mail gets more time, and delivered mail is kept for a late
// failover; see safetynet.WhyHeld.
func advanceTime(t *tables.Tx, at mail.Time) {
	was := t.At.Time
	t.At.Time = max(was, at)
	if was == 0 || at <= was.Add(silenceMax) {
		return
	}
	b, _ := t.Boundary()
	if b.QuorumReturned == 0 {
		b.QuorumLost = was
	}
	b.QuorumReturned = at
	if at >= b.GraceUntil { // otherwise repeated outages could keep mail from ever being returned
		b.GraceFrom, b.GraceUntil = at, at.Add(graceTime)
	}
	t.PutBoundary(b)
}

// recordClocks records when the common time may follow clocks that have jumped ahead. That is in the state
// because members forget a jump when they restart.
func recordClocks(t *tables.Tx, clocks command.Clocks) {
	b := t.Settings().Boundary
	isWaiting := b.FollowJumpAt != 0
	switch {
	case clocks == command.ClocksJumped && !isWaiting:
		b.FollowJumpAt = t.Now().Add(jumpWait)
	case clocks == command.ClocksConfirmed && isWaiting:
		b.FollowJumpAt = t.Now()
	case clocks == command.ClocksSteady && isWaiting:
		b.FollowJumpAt = 0
	default:
		return
	}
	t.PutBoundary(b)
}
