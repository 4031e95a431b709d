package failover

import (
	"slices"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// mailraft does not replicate mailboxes itself. The system that does so reports each run: which copy of a
// database it has filled, from which source, and when the run began. From this we derive DataThrough, the
// time up to which the copy has all mail. A failover sends only later mail again, so DataThrough must
// never be too late. In particular, a copy does not become more complete than its source was:
//
//  1. If the source was the active copy, which gets our deliveries, during the whole run, DataThrough is the time
//     at which the run began. It is earlier if the active copy itself still lacks mail (limitDataThrough).
//  2. Any other source is passive. Then the copy inherits what the source had when the run began.
//  3. A run with failed mailboxes may be reported without a time. It does not change DataThrough.
//  4. If the run finds that the copy has lost mail, DataThrough becomes unknown.
//  5. A report can also have a time that holds only for the healthy mailboxes; see exceptions.go.
//
// A live copy is replicated continuously. It also counts as complete up to the time when it was last healthy.

// reportCopies records that copies were filled from another one, as reported by the system
// that replicates them. Reports about the active copy are not recorded, because that system
// does not know which mail is still to be resubmitted to it.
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
	case c.Exceptions != nil && len(c.Copies) > 1: // their set is written at once, so no later copy may refuse the command
		return mail.Replyf(501, "5.5.4", "report: specify only one copy of %s when reporting exceptions", e.Name)
	case c.Run.Switchover != 0 && len(c.Copies) > 1: // so is the list of compared mailboxes
		return mail.Replyf(501, "5.5.4", "report: specify only one copy of %s for a switchover", e.Name)
	}
	for _, n := range c.Copies {
		filled := e.Copy(n.Name)
		if filled == nil {
			return unknownCopy(&e.Database, n.Name)
		}
		if n.DataThrough == 0 && len(c.Failed) == 0 && c.Run == (tables.RunState{}) {
			return mail.Replyf(501, "5.5.4", "report: missing data-through time for copy %s of %s", n.Name, e.Name)
		}
		if r := checkDataThrough(e.Name, n.Name, n.DataThrough, t.Now()); r != nil {
			return r
		}
		if n.Name == e.Active {
			e.warnf("copy %s of %s is active, so the report was ignored; if the copy was restored, run: %s",
				n.Name, e.Name,
				mail.ShellCommand("mailraft database activate", e.Name, "--copy", n.Name, "--data-through", n.DataThrough.String()))
			continue
		}

		r := e.ReplicationOf(n.Name)
		if c.Run.Damage != tables.Undamaged {
			filled.DataThrough, r.Exceptions = 0, nil
		}
		switch {
		case n.DataThrough == 0 || c.Run.Damage == tables.Emptied:
		case c.Exceptions != nil:
			applyExceptions(t, e, filled, *source, n.DataThrough, c)
		case c.Run.Damage == tables.Undamaged:
			known := filled.DataThrough
			applyReportedTime(t, e, filled, *source, n.DataThrough)

			// An operator, whose report has no state of a run, may have taken the time of the healthy mailboxes for that of all.
			isByHand := c.Run == tables.RunState{}
			if isByHand && r.Exceptions != nil && filled.DataThrough > known {
				filled.DataThrough = known
				e.warnf("the data-through time of copy %s of %s was not advanced because some mailboxes were behind; "+
					"if you have synced those too, repeat the report", n.Name, e.Name)
			}
			r.Exceptions = nil
		}
		recordReport(t, &e.Database, n, source.Name, c)
		recordQuarantine(&e.Database, n, c)
		recordResync(t, e.Database, n, c)
	}

	for _, u := range c.Unreplicated {
		r := e.ReplicationOf(u.Copy)
		if r.Unreplicated = nil; u.Count > 0 {
			r.Unreplicated = new(u.Shorten())
		}
	}
	return nil
}

// applyReportedTime records that copy x has everything that the source had at the time began.
// An earlier time than the known one counts, too,
// because the copy may have been restored from a backup.
func applyReportedTime(t *tables.Tx, e *databaseEdit, x *tables.Copy, source tables.Copy, began mail.Time) {
	if hasStayedActive(&e.Database, source, began) {
		// Resubmissions that reached the source after the run began are no exception. They
		// are deliveries with a time of their own, so a failover sends them once more.
		x.DataThrough = began
		limitDataThrough(t, e, x)
	} else {
		// The copy keeps what it had. Otherwise two passive copies that synchronize with
		// each other would both fall back to the less complete one.
		inherited := inheritedThrough(t, e.Database, *x, source, began)
		x.DataThrough = min(began, max(x.DataThrough, inherited))
		if x.DataThrough < began && x.DataThrough != 0 {
			e.warnf("copy %s of %s is only considered in sync as of %s because its source %s was not the active copy",
				x.Name, e.Name, x.DataThrough, source.Name)
		}
	}
	live := t.HealthOf(e.Database, x.Name).DataThrough
	if x.Live && began < live {
		e.warnf("copy %s of %s is declared live, so it is considered in sync as of %s, when it was last healthy; "+
			"to change this, run: %s",
			x.Name, e.Name, live, mail.ShellCommand("mailraft database copy set", e.Name, x.Name, "--replication", "none"))
	}
}

// hasStayedActive reports whether a copy has been the active one from a time until now.
func hasStayedActive(d *tables.Database, c tables.Copy, since mail.Time) bool {
	isFirstActivation := d.Request == 0
	return c.Name == d.Active && (isFirstActivation || since >= d.Since)
}

// inheritedThrough returns up to when copy x is complete if it has everything that a passive
// source had at the time began. It returns zero if that is unknown.
func inheritedThrough(t *tables.Tx, d tables.Database, x, source tables.Copy, began mail.Time) mail.Time {
	through := d.ReplicationOf(source.Name).ThroughAt(began)
	health := t.HealthOf(d, source.Name)
	if source.Live && health.Healthy && max(health.Since, d.Since) < began {
		through = max(through, health.DataThrough)
	}
	// A failover goes back further than DataThrough: by the lag, by which a copy is kept behind on purpose, and by
	// the slack, a safety margin. A failover to x must go back at least as far as one to the source would.
	extraSlack := max(safetynet.Slack(t.Params(), source)-safetynet.Slack(t.Params(), x), 0)
	return max(through.Add(-source.Lag.Std()-extraSlack), 0)
}

// FailedMax is the number of failed mailboxes whose names are kept for a copy.
const FailedMax = 10

// recordReport stores the time of a report about a copy, the state of the run, and its failed mailboxes.
func recordReport(t *tables.Tx, d *tables.Database, reported tables.Copy, source string, c command.DatabaseChange) {
	recordProgress(t, d) // so that the copy has a record
	r := d.ReplicationOf(reported.Name)
	r.Reported, r.Switchover, r.Waiting = t.Now(), c.Run.Switchover, c.Run.Waiting
	r.CatchUp, r.Seeding = c.Run.CatchUp, c.Run.Seeding
	r.StaleSubscriptions = c.Run.StaleSubscriptions
	if r.Switchover != 0 {
		t.PutCompared(d.Name, reported.Name, c.Compared)
	}

	isSeeded := c.Run.Seeded || reported.DataThrough != 0 && c.Exceptions == nil
	r.Unseeded = c.Run.Damage == tables.Emptied || r.Unseeded && !isSeeded
	r.Partner, d.ReplicationOf(source).Partner = "", ""
	if c.Run.Prepares {
		r.Partner = source
	}
	r.Failures, r.Failed = c.Failures, nil
	for _, f := range c.Failed[:min(len(c.Failed), FailedMax)] {
		r.Failed = append(r.Failed, tables.FailedMailbox{Mailbox: tables.Short(f.Mailbox), Error: tables.Short(f.Error)})
	}

	if !r.IsBroken() {
		r.WorkedAt = t.Now()
	}
}

// recordQuarantine stores the quarantined mail that a report names. A report that names none ends the warning, unless it cannot know.
// A run without a time may have read no mailbox, and a report by hand about one of many copies may be about another replication.
func recordQuarantine(d *tables.Database, reported tables.Copy, c command.DatabaseChange) {
	isByHand := c.Run == tables.RunState{}
	mayBeUnrelated := isByHand && len(d.Copies) > 2
	if c.Quarantine != nil || reported.DataThrough != 0 && !mayBeUnrelated {
		d.Quarantine = c.Quarantine.Shorten()
	}
}

// progressMax limits how many earlier values of DataThrough are kept for a copy. A run that
// began before the oldest one does not make another copy more complete.
const progressMax = 16

// isSmallStep reports whether a value may be forgotten, so that frequent reports do not displace the old ones. The value before
// it then stands for both, which is never too late.
func isSmallStep(before, p tables.Progress) bool {
	return p.At.Sub(before.At) < time.Minute && p.DataThrough > before.DataThrough
}

// recordProgress keeps the recent values of DataThrough for each copy, so that inheritedThrough knows what
// a source had when a run began. It also drops the records of copies that were removed or have another
// address. It must be called before a changed database is written.
func recordProgress(t *tables.Tx, d *tables.Database) {
	var records []tables.Replication
	for _, c := range d.Copies {
		r := *d.ReplicationOf(c.Name)
		if r.Addr != c.Addr {
			r = tables.Replication{Copy: c.Name, Addr: c.Addr}
		}
		if n := len(r.Progress); n == 0 || r.Progress[n-1].DataThrough != c.DataThrough {
			kept := slices.Clone(r.Progress[max(n+1-progressMax, 0):])
			if n := len(kept); n >= 2 && isSmallStep(kept[n-2], kept[n-1]) {
				kept = slices.Clone(r.Progress[:len(r.Progress)-1])
			}
			r.Progress = append(kept, tables.Progress{At: t.Now(), DataThrough: c.DataThrough})
		}
		if c.Name == d.Active { // reports about the active copy are ignored, so its failures would stay for ever
			r.Failures, r.Failed, r.Unseeded, r.Waiting, r.Exceptions = 0, nil, false, 0, nil
			r.Seeding, r.StaleSubscriptions = tables.Seeding{}, 0
		}
		records = append(records, r)
	}
	d.Replication = records
}
