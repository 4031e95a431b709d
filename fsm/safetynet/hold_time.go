package safetynet

import (
	"fmt"
	"time"

	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// A failover resubmits the mail that the newly active copy is missing, which
// only works if that mail hasn't expired from the Safety Net. This file
// calculates how far back the Safety Net reaches (normally one hold time),
// pauses expiry after a long loss of quorum, and warns if the hold time is too
// short to cover a failover.

// AllDatabases can be passed to HeldSince to get a time that's valid for every
// database. It ignores any older mail that a single database is keeping.
const AllDatabases = ""

// HeldSince returns how far back the Safety Net reaches for a database. No mail
// delivered at or after that time has expired.
func HeldSince(t tables.Tables, database string, now mail.Time) mail.Time {
	s := t.Settings()
	// While expiry is paused, move now back to the start of the pause, and
	// measure the hold time from there. Check for the clock step before
	// changing now.
	isPausedByStep := s.Boundary.ClockStep.PausesExpiry(now)
	if pause, ok := PausedByQuorumLoss(t, now); ok {
		now = pause.QuorumLost
	}
	if isPausedByStep {
		now = min(now, s.Boundary.ClockStep.From)
	}
	// Check for the restore after moving now back. If the restore's pause was
	// still in effect when one of the others began, no mail has expired since
	// the backup.
	if r, ok := t.PausedByRestore(now); ok {
		now = min(now, r.BackupTime)
	}
	// Raising the hold time doesn't recover expired mail, so never go back past
	// HeldFrom, which is how far the Safety Net reached before the change.
	held := max(s.Boundary.Created, s.Boundary.HeldFrom, now.Add(-s.Params.SafetyNetHoldTime))
	// Reach further back if the database is keeping mail for longer, because
	// its active copy is down or its queue is suspended, or was recently.
	return outageAdjustedCutoff(t, database, held, now)
}

// HeldSinceFor is like HeldSince, but for a resubmit request's filter. If the
// filter has recipients but no database, it returns the latest time among the
// recipients' databases.
func HeldSinceFor(t tables.Tables, database string, recipients []string, now mail.Time) (held mail.Time) {
	if database != AllDatabases || len(recipients) == 0 {
		return HeldSince(t, database, now)
	}
	for _, address := range recipients {
		mailboxDatabase, _ := directory.MailboxDatabase(t, address) // AllDatabases if it isn't a mailbox
		held = max(held, HeldSince(t, mailboxDatabase, now))
	}
	return held
}

// PausedByQuorumLoss reports whether expiry is paused because the cluster
// recently had no quorum. If so, it also returns the details.
func PausedByQuorumLoss(t tables.Tables, now mail.Time) (pause ExpiryPause, ok bool) {
	s := t.Settings()
	pause.QuorumLost, pause.QuorumReturned = s.Boundary.QuorumLost, s.Boundary.QuorumReturned
	pause.Until = pause.QuorumReturned.Add(s.Params.SafetyNetHoldTime)
	if pause.QuorumReturned == 0 || now >= pause.Until {
		return ExpiryPause{}, false
	}

	for d := range t.Databases() {
		// The database may still need a failover, unless its active copy was
		// activated (d.ActivatedAt) or seen to be healthy after quorum
		// returned.
		wasActiveBeforeReturn := d.Active != "" && d.ActivatedAt < pause.QuorumReturned
		if wasActiveBeforeReturn && t.HealthOf(d, d.Active).LastHealthy < pause.QuorumReturned {
			pause.Databases = append(pause.Databases, d.Name)
		}
	}
	return pause, len(pause.Databases) > 0
}

// ExpiryPause describes a pause in Safety Net expiry after a loss of quorum.
//
// A database that fails while there's no quorum can't fail over, and its
// eventual failover may need mail from before the loss. We therefore keep all
// mail until every database has a working active copy, for up to one hold time
// after quorum returns.
type ExpiryPause struct {
	QuorumLost     mail.Time // time of the last log entry before quorum was lost
	QuorumReturned mail.Time // time of the first log entry after it returned
	Until          mail.Time // when the pause ends, at the latest
	Databases      []string  // databases that may still need a failover
}

// updateQuorumLossPause reports whether expiry is paused after a loss of
// quorum. If the pause is over, it also clears the record of that loss from the
// state.
func updateQuorumLossPause(t *tables.Tx) bool {
	if t.Settings().Boundary.QuorumReturned == 0 {
		return false
	}
	if _, ok := PausedByQuorumLoss(t.Tables, t.Now()); ok {
		return true
	}
	b, _ := t.Boundary()
	b.QuorumReturned, b.QuorumLost = 0, 0
	t.PutBoundary(b)
	return false
}

// HoldWarnings returns a warning for each copy whose failover could need mail
// that's older than the hold time.
//
// A copy may be behind by its replay lag plus its Slack. The failover then
// waits for failover-after, and resubmission may wait another
// unresponsive-primary-timeout for a member that's down.
func HoldWarnings(p params.Params, database string, copies ...tables.Copy) (warnings []string) {
	format := mail.FormatDuration
	for _, c := range copies {
		slack := Slack(p, c)
		need := c.Lag.Std() + slack + p.FailoverAfter + p.UnresponsivePrimaryTimeout
		if p.SafetyNetHoldTime < need {
			warnings = append(warnings, fmt.Sprintf(
				"safety-net-hold-time %s is shorter than the %s that a failover of %s to copy %s may need "+
					"(lag %s, slack %s, failover-after %s, unresponsive-primary-timeout %s)",
				format(p.SafetyNetHoldTime), format(need), database, c.Name,
				format(c.Lag.Std()), format(slack), format(p.FailoverAfter), format(p.UnresponsivePrimaryTimeout)))
		}
	}
	return warnings
}

// Slack returns a copy's replication slack. A failover starts resubmitting this
// much earlier than replication reports suggest is necessary, as a safety
// margin. It defaults to the replication-slack parameter.
func Slack(p params.Params, c tables.Copy) time.Duration {
	if c.Slack != 0 {
		return c.Slack.Std()
	}
	return p.ReplicationSlack
}
