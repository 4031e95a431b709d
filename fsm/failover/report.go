package failover

import (
	"slices"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"
)

// Mailboxes are replicated outside the state machine, by a replication service.
// After each run, the service reports the target copy, the source copy and the
// run's start time. This file derives the target's DataThrough from those
// reports.
//
// A failover only resubmits newer mail, so DataThrough must never be too late.
// In particular, a copy can't be more up to date than its source was. The rules
// are:
//
//  1. If the source was the active copy for the whole run, DataThrough is the
//     run's start time. It's earlier if the active copy is itself still missing
//     mail (see limitToActiveCopy).
//  2. Otherwise, the target inherits the data-through time that the source had
//     when the run started.
//  3. A report may omit the time if it lists failed mailboxes or other
//     findings. That alone leaves DataThrough unchanged.
//  4. If the run finds that the target has lost old mail, which it reports as
//     Damage, DataThrough becomes unknown (zero). The damage is either
//     RolledBack (some mailboxes) or Emptied (most of them, or the copy is
//     new).
//  5. A report may list exceptions, which are mailboxes that are behind. Its
//     time then only applies to the other, healthy mailboxes. See
//     exceptions.go.
//  6. A run that failed as a whole can't advance the healthy mailboxes' time.
//
// A live copy is also considered in sync as of its last successful health
// check. See health.go.

// reportCopies applies ops.Report, which describes a replication run to one or
// more copies, to the database being edited in e. A report with an empty c.Run
// is treated as manual, meaning sent by an administrator.
//
// A report about the active copy is ignored with a warning, because the
// replication service doesn't know what mail is still waiting to be resubmitted
// to it.
func reportCopies(t *tables.Tx, e *databaseEdit, c command.DatabaseChange) *mail.Reply {
	source := e.ActiveCopy()
	if c.From != "" {
		source = e.Copy(c.From)
	}
	switch {
	case len(c.Copies) == 0:
		return mail.Replyf(501, "5.5.4", "report: specify a copy of %s", e.Name)
	case source == nil:
		return unknownCopy(&e.Database, c.From)
	// These two kinds of report carry a list of mailboxes that can only
	// describe one copy: the healthy ones (c.Healthy), or those that a
	// switchover's final sync found to be identical (c.Compared).
	case c.Exceptions != nil && len(c.Copies) > 1:
		return mail.Replyf(501, "5.5.4", "report: specify only one copy of %s when reporting exceptions", e.Name)
	case c.Run.Switchover != 0 && len(c.Copies) > 1:
		return mail.Replyf(501, "5.5.4", "report: specify only one copy of %s for a switchover", e.Name)
	}

	// Validate every copy first. Changes to e are discarded if the command is
	// rejected, but the next loop also writes directly to t.
	for _, entry := range c.Copies {
		if e.Copy(entry.Name) == nil {
			return unknownCopy(&e.Database, entry.Name)
		}
		if entry.DataThrough == 0 && len(c.Failed) == 0 && c.Run == (tables.RunState{}) {
			return mail.Replyf(501, "5.5.4", "report: missing data-through time for copy %s of %s", entry.Name, e.Name)
		}
		if r := checkDataThrough(e.Name, entry.Name, entry.DataThrough, t.Now()); r != nil {
			return r
		}
	}

	for _, entry := range c.Copies {
		target := e.Copy(entry.Name)
		if entry.Name == e.Active {
			e.warnf("copy %s of %s is active, so the report was ignored; if the copy was restored, run: %s",
				entry.Name, e.Name,
				phrase.ShellCommand("mailraft database activate", e.Name,
					"--copy", entry.Name, "--data-through", entry.DataThrough.String()))
			continue
		}

		r := e.ReplicationOf(entry.Name)
		isManual := c.Run == tables.RunState{}
		hasRunFailed := len(c.Failed) > 0 && c.Failed[0].Mailbox == tables.AllMailboxes
		switch {
		case c.Run.Damage != tables.Undamaged:
			target.DataThrough, r.Exceptions, r.IsDamaged = 0, nil, true
		case r.IsDamaged && hasRunFailed: // it hasn't looked at the copy
			entry.DataThrough = 0
		case entry.DataThrough > r.LastRunStart || isManual && entry.DataThrough != 0:
			r.LastRunStart, r.IsDamaged = entry.DataThrough, false
		case r.IsDamaged: // a repeated time predates the damage
			entry.DataThrough = 0
		}
		// A failed run repeats earlier results, which an administrator may have
		// corrected since, for example after restoring the copy.
		if hasRunFailed {
			entry.DataThrough = min(entry.DataThrough, latestThrough(*target, r))
		}

		switch {
		// Don't set a data-through time if the report has none or the copy was
		// emptied. A rolled-back copy only gets one for its healthy mailboxes,
		// and so only if the report lists exceptions.
		case entry.DataThrough == 0 || c.Run.Damage == tables.Emptied:
		case c.Exceptions != nil:
			applyExceptions(t, e, target, *source, entry.DataThrough, c)
		case c.Run.Damage == tables.Undamaged:
			previous := target.DataThrough
			applyReportedTime(t, e, target, *source, entry.DataThrough)

			// A time without exceptions holds for every mailbox, so the stored
			// exceptions are cleared. But an administrator may have supplied a
			// time that only holds for the healthy mailboxes, so make them send
			// the report twice before it advances the time.
			if isManual && r.Exceptions != nil && target.DataThrough > previous {
				target.DataThrough = previous
				e.warnf("the data-through time of copy %s of %s was not advanced because some mailboxes were behind; "+
					"if you have synced those too, send the report again", entry.Name, e.Name)
			}
			r.Exceptions = nil
		}
		recordReport(t, &e.Database, entry, source.Name, c)
		recordQuarantine(&e.Database, entry, c)
		// If the copy's server was reverted to a snapshot, this run may have
		// repaired it.
		clearRevertIfResynced(t, e.Database, entry, c)
	}

	recordMissingMailboxes(&e.Database, c)
	return nil
}

// latestThrough returns the data-through time of c's most up-to-date mailboxes.
func latestThrough(c tables.Copy, r *tables.Replication) mail.Time {
	if r.Exceptions != nil {
		return r.HealthyThrough
	}
	return c.DataThrough
}

// recordMissingMailboxes stores a report's findings about mailboxes that one or
// both copies lack.
func recordMissingMailboxes(d *tables.Database, c command.DatabaseChange) {
	// A count of zero only means something if the run has considered every
	// mailbox, in which case it also sets c.Unreplicated. It may lack a time,
	// since a server with only empty mailboxes needn't count as seeded.
	if c.Run.WipedMailboxes > 0 || len(c.Unreplicated) > 0 {
		d.WipedMailboxes = c.Run.WipedMailboxes
	}

	// Record the mailboxes that exist on only one copy, or clear the list if
	// there are none. An entry for an unknown copy has no effect, because
	// ReplicationOf returns a throwaway record.
	for _, u := range c.Unreplicated {
		r := d.ReplicationOf(u.Copy)
		if r.Unreplicated = nil; u.Count > 0 {
			r.Unreplicated = new(u.Shorten())
		}
	}
}

// applyReportedTime updates target.DataThrough, given that target has
// everything that source had at runStart. This can move the time backward,
// which is intentional: the copy may have been restored from a backup.
func applyReportedTime(t *tables.Tx, e *databaseEdit, target *tables.Copy, source tables.Copy, runStart mail.Time) {
	runStart = correctRunStart(t, e.Name, target.Name, runStart)
	if hasStayedActive(&e.Database, source, runStart) {
		// Mail may have been resubmitted to the source after the run started,
		// in which case the target may be missing older messages too. That's
		// safe, because each resubmission is a new delivery with its own
		// timestamp, so a failover will resubmit it again.
		target.DataThrough = runStart
		limitToActiveCopy(t, e, target)
	} else {
		// Keep the target's own time if it's later than the source's.
		// Otherwise, two passive copies that sync with each other would both
		// fall back to the earlier time.
		inherited := inheritedThrough(t, e.Database, *target, source, runStart)
		target.DataThrough = min(runStart, max(target.DataThrough, inherited))
		if target.DataThrough < runStart && target.DataThrough != 0 {
			e.warnf("copy %s of %s is only considered in sync as of %s because its source %s was not the active copy",
				target.Name, e.Name, target.DataThrough, source.Name)
		}
	}
	live := liveThrough(t.Tables, e.Database, *target)
	if runStart < live {
		e.warnf("copy %s of %s is declared live, so it is considered in sync as of %s, when it was last healthy; "+
			"to change this, run: %s",
			target.Name, e.Name, live, phrase.ShellCommand("mailraft database copy set", e.Name, target.Name, "--replication", "none"))
	}
}

// correctRunStart converts the reported start of a run to log time. If the
// target's server has been reverted since, the run only counts up to the
// snapshot, however often it's reported.
func correctRunStart(t *tables.Tx, database, target string, runStart mail.Time) mail.Time {
	runStart = t.Settings().Boundary.ClockStep.Rewind(runStart)
	if revert := t.ServerOf(database, target).Revert; runStart <= revert.ReportedAt {
		return min(runStart, revert.SnapshotAt)
	}
	return runStart
}

// hasStayedActive reports whether c has been the active copy continuously since
// the given time.
func hasStayedActive(d *tables.Database, c tables.Copy, since mail.Time) bool {
	isFirstActivation := d.Request == 0
	return c.Name == d.Active && (isFirstActivation || since >= d.ActivatedAt)
}

// inheritedThrough returns the data-through time that target gains by having
// everything that a passive source had at runStart, or zero if that's unknown.
func inheritedThrough(t *tables.Tx, d tables.Database, target, source tables.Copy, runStart mail.Time) mail.Time {
	through := d.ReplicationOf(source.Name).DataThroughAt(runStart)
	health := t.HealthOf(d, source.Name)
	// A live source's health checks count too, provided that it has been
	// healthy, and there's been no activation, since before the run started.
	if health.Healthy && max(health.Since, d.ActivatedAt) < runStart {
		through = max(through, liveThrough(t.Tables, d, source))
	}
	// A failover resubmits from DataThrough minus the copy's lag and slack.
	// Subtract the source's lag and any extra slack, so that a failover to
	// target goes back at least as far as a failover to source would.
	extraSlack := max(safetynet.Slack(t.Params(), source)-safetynet.Slack(t.Params(), target), 0)
	return max(through.Add(-source.Lag.Std()-extraSlack), 0)
}

// MaxFailedMailboxes is the maximum number of failed mailboxes stored by name
// for each copy.
const MaxFailedMailboxes = 10

// recordReport copies the report's arrival time, run state and failed mailboxes
// to the target's replication record. It rebuilds d.Replication, so earlier
// results of d.ReplicationOf no longer point into d.
func recordReport(t *tables.Tx, d *tables.Database, reported tables.Copy, source string, c command.DatabaseChange) {
	updateReplicationRecords(t, d) // without a record, ReplicationOf would return a pointer that isn't part of d
	r := d.ReplicationOf(reported.Name)
	r.ReportedAt, r.Switchover, r.Waiting = t.Now(), c.Run.Switchover, c.Run.Waiting
	r.CatchUp, r.Seeding = c.Run.CatchUp, c.Run.Seeding
	r.StaleSubscriptions, r.NeedsRestart = c.Run.StaleSubscriptions, c.Run.NeedsRestart
	if r.Switchover != 0 {
		t.PutCompared(d.Name, reported.Name, c.Compared)
	}

	// An emptied copy stays unseeded until its initial sync is done. The
	// service can say so explicitly, or imply it by reporting a time that holds
	// for every mailbox.
	isSeeded := c.Run.Seeded || reported.DataThrough != 0 && c.Exceptions == nil
	r.Unseeded = c.Run.Damage == tables.Emptied || r.Unseeded && !isSeeded
	// The link between partners can be stored on either copy, so clear both
	// before recording the latest one.
	r.Partner, d.ReplicationOf(source).Partner = "", ""
	if c.Run.SupportsSwitchover {
		r.Partner = source
	}
	r.Failures, r.Failed = c.Failures, nil
	for _, f := range c.Failed[:min(len(c.Failed), MaxFailedMailboxes)] {
		r.Failed = append(r.Failed, tables.FailedMailbox{Mailbox: tables.Sanitize(f.Mailbox), Error: tables.Sanitize(f.Error)})
	}

	if !r.IsBroken() {
		r.LastSuccess = t.Now()
	}
}

// recordQuarantine stores a report's summary of quarantined mail.
//
// A report without a summary (c.Quarantine is nil) clears the stored one,
// except in two cases where the omission proves nothing:
//
//   - The report has no time, so the run may not have read any mailboxes.
//   - The report is manual and there are more than two copies, so it may
//     concern a different pair of them.
func recordQuarantine(d *tables.Database, reported tables.Copy, c command.DatabaseChange) {
	isManual := c.Run == tables.RunState{}
	mayBeUnrelated := isManual && len(d.Copies) > 2
	if c.Quarantine != nil || reported.DataThrough != 0 && !mayBeUnrelated {
		d.Quarantine = c.Quarantine.Shorten()
	}
}

// maxProgressEntries limits each copy's history of DataThrough values, which
// shows what a source had when a run started. A run that started before the
// oldest entry can't use it to advance the target.
const maxProgressEntries = 16

// isSmallStep reports whether p can be dropped from the history because it
// follows closely after prev. This keeps frequent reports from pushing out the
// old entries. It's safe because prev, which takes its place, has an earlier
// DataThrough.
func isSmallStep(prev, p tables.Progress) bool {
	return p.At.Sub(prev.At) < time.Minute && p.DataThrough > prev.DataThrough
}

// updateReplicationRecords appends each copy's DataThrough to its history if
// the value has changed. It also creates missing replication records, and
// discards those of copies that have been removed or have changed address.
//
// It must be called before a modified database is written.
func updateReplicationRecords(t *tables.Tx, d *tables.Database) {
	var records []tables.Replication
	for _, c := range d.Copies {
		r := *d.ReplicationOf(c.Name)
		if r.Addr != c.Addr {
			r = tables.Replication{Copy: c.Name, Addr: c.Addr}
		}
		if n := len(r.Progress); n == 0 || r.Progress[n-1].DataThrough != c.DataThrough {
			// Make room for the new entry by dropping the oldest one if the
			// history is full. If the latest entry was only a small step, drop
			// that one instead, whether or not the history is full.
			kept := slices.Clone(r.Progress[max(n+1-maxProgressEntries, 0):])
			if n := len(kept); n >= 2 && isSmallStep(kept[n-2], kept[n-1]) {
				kept = slices.Clone(r.Progress[:len(r.Progress)-1])
			}
			r.Progress = append(kept, tables.Progress{At: t.Now(), DataThrough: c.DataThrough})
		}
		if c.Name == d.Active { // reports about the active copy are ignored, so nothing else would clear these
			r.Failures, r.Failed, r.Unseeded, r.Waiting, r.Exceptions = 0, nil, false, 0, nil
			r.Seeding, r.StaleSubscriptions, r.NeedsRestart, r.IsDamaged = tables.Seeding{}, 0, false, false
		}
		records = append(records, r)
	}
	d.Replication = records
}
