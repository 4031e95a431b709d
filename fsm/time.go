package fsm

import (
	"cmp"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Mail is returned and deleted by its age. The time can make a large step, after an outage or because clocks
// are wrong, and all mail is then old at once. This file records such steps, so that they harm no mail.

const (
	// silenceMax is the longest time between two entries that is not an outage. The
	// leader writes several each minute while there is a quorum.
	silenceMax = 10 * time.Minute
	// jumpWait is how long a jump of the clocks must last before the common time follows it.
	jumpWait = time.Hour
)

// advanceTime sets the state machine time, which never goes back. A long pause between two entries means
// that the cluster had no quorum, or that the time has followed a jump of the clocks. No delivery and no
// failover was possible meanwhile. So queued mail gets more time, and delivered mail is kept for a late
// failover; see safetynet.FindPause.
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
		b.GraceFrom, b.GraceUntil = at, at.Add(tables.GracePeriod)
	}

	if b.StartedAheadAt != 0 {
		// We can't know how much of this step really passed, so restart the timers.
		p := t.Params()
		b.Step = tables.ClockStep{Noticed: b.StartedAheadAt, From: was, To: at, PausedUntil: at.Add(p.SafetyNetHoldTime)}
		b.GraceFrom, b.GraceUntil = at, max(b.GraceUntil, at.Add(p.MessageExpirationTimeout))
		b.StartedAheadAt = 0
	}
	t.PutBoundary(b)
}

const (
	// outageMin is the shortest pause that is recorded. It is longer than an election and the wait for a tick together.
	outageMin = 30 * time.Second
	// openingEntries is how many entries a new leader may write before it has compared the clocks.
	openingEntries = 50
)

// recordOutage adds an event if the time makes a step early in a term. A new leader continues with the time of the
// last entry, and then follows the clocks, so the step is the time without a quorum. Later steps are jumps of clocks.
func recordOutage(t *tables.Tx, at mail.Time) {
	was := t.At.Time
	if at.Sub(was) < outageMin || was == 0 {
		return
	}
	term, ok := t.Term(t.At.Term)
	isEarlyInTerm := ok && t.At.Index <= term.Begin+openingEntries
	if isEarlyInTerm && t.Settings().Boundary.FollowJumpAt == 0 { // otherwise the time may follow a jump of the clocks
		t.AddEvent(tables.BoundaryEvent{Kind: tables.BoundaryOutage, Count: int(at.Sub(was) / time.Second)})
	}
}

// recordClocks records when the common time may follow clocks that have jumped ahead. That is in the state
// because members forget a jump when they restart.
func recordClocks(t *tables.Tx, clocks command.Clocks) {
	b := t.Settings().Boundary
	isWaiting := b.FollowJumpAt != 0
	switch {
	case clocks == command.ClocksStartedAhead && b.StartedAheadAt == 0:
		b.StartedAheadAt = t.Now()
		b.FollowJumpAt = cmp.Or(b.FollowJumpAt, t.Now().Add(jumpWait))
	case clocks == command.ClocksJumped && !isWaiting:
		b.FollowJumpAt = t.Now().Add(jumpWait)
	case clocks == command.ClocksConfirmed && isWaiting:
		b.FollowJumpAt = t.Now()
	case clocks == command.ClocksSteady && isWaiting:
		b.FollowJumpAt, b.StartedAheadAt = 0, 0
	default:
		return
	}
	t.PutBoundary(b)
}

// LastWork returns the index of the last entry that an idle boundary would not have. It is zero if this process has
// applied none. The leader lets time pass in larger steps while this index stays the same.
func (f *FSM) LastWork() uint64 { return f.lastWork.Load() }

// isRoutine reports whether members propose entries of a kind even if nothing happens.
func isRoutine(kind command.Kind) bool {
	switch kind {
	case command.KindTick, command.KindHealth, command.KindMailCounts, command.KindServer:
		return true
	}
	return false
}
