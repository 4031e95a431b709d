package fsm

import (
	"cmp"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Mail is bounced and deleted based on its age, measured by the timestamps in
// the log. That time can leap forward after an outage or when clocks are wrong,
// making all mail look old at once. This file records such leaps so that mail
// doesn't expire because of them.

const (
	// maxSilence is the longest gap between entries that isn't treated as an
	// outage. While there's a quorum, the leader writes several entries a
	// minute.
	maxSilence = 10 * time.Minute
	// clockJumpDelay is how long a clock jump must persist before the log's
	// time follows it.
	clockJumpDelay = time.Hour
)

// advanceTime moves the state machine's time forward to at. It never moves
// backward.
//
// A long gap between entries means that the cluster had no quorum, or that the
// time has followed a clock jump. No deliveries or failovers could happen in
// that gap, so queued mail gets a grace period and delivered mail is retained
// for a late failover. See safetynet.PausedByQuorumLoss.
func advanceTime(t *tables.Tx, at mail.Time) {
	was := t.At.Time
	t.At.Time = max(was, at)
	if was == 0 || at <= was.Add(maxSilence) {
		return
	}
	b, _ := t.Boundary()
	if b.QuorumReturned == 0 {
		b.QuorumLost = was
	}
	b.QuorumReturned = at
	if at >= b.GraceUntil { // don't extend it, or repeated outages could postpone bounces forever
		b.GraceFrom, b.GraceUntil = at, at.Add(tables.GracePeriod)
	}

	if b.StartedAheadAt != 0 {
		// The members started with their clocks far ahead. We can't tell how
		// much of that time really passed, so restart the expiry timers.
		p := t.Params()
		b.Step = tables.ClockStep{Noticed: b.StartedAheadAt, From: was, To: at, PausedUntil: at.Add(p.SafetyNetHoldTime)}
		b.GraceFrom, b.GraceUntil = at, max(b.GraceUntil, at.Add(p.MessageExpirationTimeout))
		b.StartedAheadAt = 0
	}
	t.PutBoundary(b)
}

const (
	// minOutage is the shortest gap reported as an outage in the audit log.
	// It's longer than an election plus the wait for a tick.
	minOutage = 30 * time.Second
	// earlyTermEntries is how many entries a new leader may write before it has
	// compared the members' clocks.
	earlyTermEntries = 50
)

// recordOutage adds an outage event if the time leaps forward early in a term.
// A new leader resumes from the last entry's timestamp and then catches up with
// the clocks, so the leap is the time spent without a quorum. Leaps later in a
// term are clock jumps.
func recordOutage(t *tables.Tx, at mail.Time) {
	was := t.At.Time
	if at.Sub(was) < minOutage || was == 0 {
		return
	}
	term, ok := t.Term(t.At.Term)
	isEarlyInTerm := ok && t.At.Index <= term.Begin+earlyTermEntries
	if isEarlyInTerm && t.Settings().Boundary.FollowJumpAt == 0 { // a pending clock jump could also explain the leap
		t.AddEvent(tables.BoundaryEvent{Kind: tables.BoundaryOutage, Count: int(at.Sub(was) / time.Second)})
	}
}

// recordClocks records when the log's time may follow clocks that have jumped
// ahead. This is stored in the state because members forget about a jump when
// they restart.
func recordClocks(t *tables.Tx, clocks command.Clocks) {
	b := t.Settings().Boundary
	isWaiting := b.FollowJumpAt != 0
	switch {
	case clocks == command.ClocksStartedAhead && b.StartedAheadAt == 0:
		b.StartedAheadAt = t.Now()
		b.FollowJumpAt = cmp.Or(b.FollowJumpAt, t.Now().Add(clockJumpDelay))
	case clocks == command.ClocksJumped && !isWaiting:
		b.FollowJumpAt = t.Now().Add(clockJumpDelay)
	case clocks == command.ClocksConfirmed && isWaiting:
		b.FollowJumpAt = t.Now()
	case clocks == command.ClocksSteady && isWaiting:
		b.FollowJumpAt, b.StartedAheadAt = 0, 0
	default:
		return
	}
	t.PutBoundary(b)
}

// LastWork returns the index of the last entry that an idle cluster wouldn't
// have produced, or zero if this process hasn't applied one. The leader ticks
// less often while it stays the same.
func (f *FSM) LastWork() uint64 { return f.lastWork.Load() }

// isRoutine reports whether entries of this kind are proposed even when the
// cluster is idle.
func isRoutine(kind command.Kind) bool {
	switch kind {
	case command.KindTick, command.KindHealth, command.KindMailCounts, command.KindServer:
		return true
	}
	return false
}
