package safetynet

import (
	"fmt"
	"time"

	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// The Safety Net keeps delivered mail for the hold time. After a failover to another copy of a mailbox database, the
// mail that this copy lacks is sent again from there, so it must not have expired. This file answers three questions:
//
//  1. How far back does the Safety Net reach (HeldSince)? Normally one hold time.
//  2. Is expiry paused? It is for a while after an outage, a long time without a quorum. FindPause only reads
//     whether that is so, and returns the reason as a Pause. isPaused is its variant for log entries.
//  3. Is the hold time too short for a failover to a copy (HoldWarnings)?

// AllDatabases makes HeldSince return a time that is valid for every database.
const AllDatabases = ""

// HeldSince returns the time since which the Safety Net is complete for a database:
// all mail that was delivered at this time or later can still be resubmitted.
func HeldSince(t tables.Tables, database string, now mail.Time) mail.Time {
	s := t.Settings()
	// While expiry is paused, after an outage or after a restore from a backup, the hold time counts back from
	// the last moment at which mail could expire.
	isPausedByStep := s.Boundary.Step.Pauses(now)
	if h, ok := FindPause(t, now); ok {
		now = h.From
	}
	if isPausedByStep {
		now = min(now, s.Boundary.Step.From)
	}
	if r, ok := t.PausedByRestore(now); ok {
		now = min(now, r.BackupTime)
	}
	// A longer hold time does not bring expired mail back, so HeldFrom has how far the Safety Net reached before the change.
	held := max(s.Boundary.Created, s.Boundary.HeldFrom, now.Add(-s.Params.SafetyNetHoldTime))
	return extendForOutage(t, database, held, now)
}

// HeldSinceFor is HeldSince for the databases that a request's filter can reach.
func HeldSinceFor(t tables.Tables, database string, recipients []string, now mail.Time) (held mail.Time) {
	if database != AllDatabases || len(recipients) == 0 {
		return HeldSince(t, database, now)
	}
	for _, address := range recipients {
		home, _ := directory.FindDatabase(t, address) // AllDatabases unless it's a mailbox
		held = max(held, HeldSince(t, home, now))
	}
	return held
}

// FindPause returns the reason why nothing in the Safety Net expires after an outage.
// It returns false if mail expires as usual.
func FindPause(t tables.Tables, now mail.Time) (h Pause, ok bool) {
	s := t.Settings()
	h.From, h.Since = s.Boundary.QuorumLost, s.Boundary.QuorumReturned
	h.Until = h.Since.Add(s.Params.SafetyNetHoldTime)
	if h.Since == 0 || now >= h.Until {
		return Pause{}, false
	}

	for d := range t.Databases() {
		// A database may still need a failover if its active copy was neither activated nor found healthy since the outage.
		isFromBefore := d.Active != "" && d.Since < h.Since
		if isFromBefore && t.HealthOf(d, d.Active).LastHealthy < h.Since {
			h.Databases = append(h.Databases, d.Name)
		}
	}
	return h, len(h.Databases) > 0
}

// Pause explains why nothing in the Safety Net expires now. During an outage
// databases may fail, and no failover is possible. So after it, all mail is held
// until every database has an active copy that works, because a failover may need
// mail from before the outage.
type Pause struct {
	From      mail.Time // last log entry before the outage
	Since     mail.Time // first log entry after it
	Until     mail.Time // the latest time at which this ends
	Databases []string  // databases whose active copy was neither healthy nor replaced since the outage
}

// isPaused reports whether expiry is paused after an outage; see FindPause. When the pause is over, isPaused
// removes the times of the outage from the state.
func isPaused(t *tables.Tx) bool {
	if t.Settings().Boundary.QuorumReturned == 0 {
		return false
	}
	if _, ok := FindPause(t.Tables, t.Now()); ok {
		return true
	}
	b, _ := t.Boundary()
	b.QuorumReturned, b.QuorumLost = 0, 0
	t.PutBoundary(b)
	return false
}

// HoldWarnings returns a warning for each of the copies for which the hold time may be too short for a failover.
// The mail that the copy lacks must still be there when it is sent again. That mail may be as old as the lag of
// the copy, by which it is kept behind on purpose, plus its slack. Then the failover waits for failover-after,
// and the sending may wait for a member that is down for unresponsive-primary-timeout.
func HoldWarnings(p params.Params, database string, copies ...tables.Copy) (warnings []string) {
	text := mail.FormatDuration
	for _, c := range copies {
		slack := Slack(p, c)
		need := c.Lag.Std() + slack + p.FailoverAfter + p.UnresponsivePrimaryTimeout
		if p.SafetyNetHoldTime < need {
			warnings = append(warnings, fmt.Sprintf(
				"safety-net-hold-time %s is shorter than the %s that a failover of %s to copy %s may need "+
					"(lag %s, slack %s, failover-after %s, unresponsive-primary-timeout %s)",
				text(p.SafetyNetHoldTime), text(need), database, c.Name,
				text(c.Lag.Std()), text(slack), text(p.FailoverAfter), text(p.UnresponsivePrimaryTimeout)))
		}
	}
	return warnings
}

// Slack returns the replication slack of a copy: a safety margin that is subtracted from the time up to
// which the copy is known to be complete.
func Slack(p params.Params, c tables.Copy) time.Duration {
	if c.Slack != 0 {
		return c.Slack.Std()
	}
	return p.ReplicationSlack
}
