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
//
// The leader normally takes its timestamps from a majority of the members'
// clocks. If those clocks jump far ahead, it waits for clockJumpDelay before
// following them, which gives an administrator time to fix a mistake such as a
// wrong year.

const (
	// maxSilence is the longest gap between entries that isn't treated as an
	// outage. While there's a quorum, the leader writes several entries a
	// minute.
	maxSilence = 10 * time.Minute
	// clockJumpDelay is how long a clock jump must persist before the log's
	// time follows it. Meanwhile, the log's time keeps running from its old
	// value.
	clockJumpDelay = time.Hour
)

// advanceTime moves the state machine's time, t.At.Time, forward to at, the
// timestamp of the entry being applied. It never moves backward.
//
// A long gap between entries means that the cluster had no quorum, or that the
// time has followed a clock jump. No deliveries or failovers could happen in
// that gap, so we record two things:
//
//   - A grace period (GraceFrom to GraceUntil), during which mail that was
//     already queued is retried rather than bounced.
//   - The gap itself (QuorumLost to QuorumReturned). This pauses the expiry of
//     delivered mail, in case a late failover needs it. Package safetynet
//     clears both fields when the pause ends.
func advanceTime(t *tables.Tx, at mail.Time) {
	previous := t.At.Time
	t.At.Time = max(previous, at)
	if previous == 0 || at <= previous.Add(maxSilence) {
		return
	}
	b, _ := t.Boundary()
	// If an earlier gap is still on record, keep its start.
	if b.QuorumReturned == 0 {
		b.QuorumLost = previous
	}
	b.QuorumReturned = at
	if at >= b.GraceUntil { // don't extend a current grace period, or repeated outages could postpone bounces forever
		b.GraceFrom, b.GraceUntil = at, at.Add(tables.GracePeriod)
	}

	// Resubmit requests need the step to find the mail that was delivered while
	// the jump was pending.
	if b.FollowJumpAt != 0 {
		b.ClockStep.Noticed = b.FollowJumpAt.Add(-clockJumpDelay)
		b.ClockStep.From, b.ClockStep.To = previous, at
	}
	if b.StartedAheadAt != 0 {
		// The clocks were already far ahead when the members started, and we
		// take this gap to be the log's time catching up with them. We can't
		// tell whether the cluster was really shut down for that long or the
		// hosts booted with the wrong time. To be safe, keep delivered mail for
		// a full hold time (ClockStep pauses expiry) and queued mail for a full
		// expiration timeout, starting now.
		p := t.Params()
		b.ClockStep.Noticed, b.ClockStep.PausedUntil = b.StartedAheadAt, at.Add(p.SafetyNetHoldTime)
		b.GraceFrom, b.GraceUntil = at, max(b.GraceUntil, at.Add(p.MessageExpirationTimeout))
		b.StartedAheadAt = 0
	}
	t.PutBoundary(b)
}

const (
	// minOutage is the shortest gap reported as an outage in the audit log.
	// It's longer than an election plus the wait for a tick, the leader's
	// periodic entry.
	minOutage = 30 * time.Second
	// earlyTermEntries is how many entries a new leader may write before it has
	// compared the members' clocks.
	earlyTermEntries = 50
)

// recordQuorumOutage adds an outage event to the audit log if the time leaps
// forward early in a term. A new leader resumes from the last entry's timestamp
// and then catches up with the clocks, so the leap is the time spent without a
// quorum. Leaps later in a term are clock jumps.
//
// It must run before advanceTime, while t.At has this entry's index and term
// but still the previous entry's time.
func recordQuorumOutage(t *tables.Tx, at mail.Time) {
	previous := t.At.Time
	if at.Sub(previous) < minOutage || previous == 0 {
		return
	}
	term, ok := t.Term(t.At.Term)
	isEarlyInTerm := ok && t.At.Index <= term.Begin+earlyTermEntries
	if isEarlyInTerm && t.Settings().Boundary.FollowJumpAt == 0 { // a pending clock jump could also explain the leap
		t.AddEvent(tables.BoundaryEvent{Kind: tables.BoundaryOutage, Count: int(at.Sub(previous) / time.Second)})
	}
}

// trackClockJump acts on each tick's report of whether the members' clocks are
// far ahead of the log's time. It maintains FollowJumpAt, the log time at which
// the leader may start following such clocks, or zero if no jump is pending:
//
//   - A new jump starts a wait of clockJumpDelay. If the clocks were already
//     ahead at startup, StartedAheadAt is set too, for advanceTime.
//   - An administrator's confirmation that the clocks are right ends the wait.
//   - The jump is cleared once the clocks are no longer ahead, because they
//     were corrected or the log's time has caught up.
//
// This is stored in the state because members forget about a jump when they
// restart.
func trackClockJump(t *tables.Tx, clocks command.Clocks) {
	b := t.Settings().Boundary
	isJumpPending := b.FollowJumpAt != 0
	switch {
	case clocks == command.ClocksStartedAhead && b.StartedAheadAt == 0:
		b.StartedAheadAt = t.Now()
		b.FollowJumpAt = cmp.Or(b.FollowJumpAt, t.Now().Add(clockJumpDelay))
	case clocks == command.ClocksJumped && !isJumpPending:
		b.FollowJumpAt = t.Now().Add(clockJumpDelay)
	case clocks == command.ClocksConfirmed && isJumpPending:
		b.FollowJumpAt = t.Now()
	case clocks == command.ClocksSteady && isJumpPending:
		b.FollowJumpAt, b.StartedAheadAt = 0, 0
	default:
		return
	}
	t.PutBoundary(b)
}

// LastWorkIndex returns the index of the last entry that an idle cluster
// wouldn't have produced, or zero if this process hasn't applied one. If the
// index stops changing and no mail is queued, the leader considers the cluster
// idle and ticks less often.
func (f *FSM) LastWorkIndex() uint64 { return f.lastWorkIndex.Load() }

// isRoutine reports whether entries of this kind are proposed even when the
// cluster is idle.
func isRoutine(kind command.Kind) bool {
	switch kind {
	case command.KindTick, command.KindHealth, command.KindMailCounts, command.KindServer:
		return true
	}
	return false
}
