package view

import (
	"iter"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/failover"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file builds the API's descriptions of mailbox databases. Much of the
// description is about whether each copy is safe to fail over to.

// Databases returns an iterator over the descriptions of all databases.
func Databases(v *tables.View) iter.Seq[api.Database] {
	return func(yield func(api.Database) bool) {
		for d := range v.Databases() {
			if !yield(Database(v, d)) {
				return
			}
		}
	}
}

// Database describes d, including the health and replication status of its copies.
func Database(v *tables.View, d tables.Database) api.Database {
	doc := api.Database{
		Name:        d.Name,
		Active:      d.Active,
		Activation:  d.Activation,
		Since:       d.ActivatedAt,
		Suspended:   d.Suspended,
		Verify:      d.Verify,
		Request:     RequestID(d.Request),
		TestMailbox: d.TestMailbox,
		Switchover:  d.PendingSwitchover(v.Tables.Applied().Time),
		PausedUntil: failover.PausedUntil(v.Tables, d),
		Quarantine:  d.Quarantine,
		Copies:      []api.DatabaseCopy{},

		WipedMailboxes: d.WipedMailboxes,
	}

	if d.Failback != nil {
		doc.FailbackCopy = d.Failback.Copy
	}

	// A health record only applies while the copy has the address that was probed.
	records := v.Health(d.Name)
	for _, c := range d.Copies {
		described := api.DatabaseCopy{Copy: c, Unreplicated: d.ReplicationOf(c.Name).Unreplicated}
		described.Addr = c.Addr.Redacted()

		isOfCopy := func(r tables.CopyRecord) bool { return r.Copy == c.Name && r.Addr == c.Addr }
		if i := slices.IndexFunc(records, isOfCopy); i >= 0 {
			r := records[i]
			described.Health = &api.CopyHealth{
				Healthy:     r.Healthy,
				Since:       r.Since,
				LastHealthy: r.LastHealthy,
				Error:       directory.HideLogins(r.Text),
				Unwritable:  r.Unwritable,
			}
		}

		if c.Name != d.Active {
			described.Replication = describeReplication(v, d, c)
		}
		// If there are exceptions, c.DataThrough is the time of the one
		// furthest behind. Show the time for the other mailboxes instead, since
		// the exceptions are described separately.
		if r := d.ReplicationOf(c.Name); r.Exceptions != nil {
			described.DataThrough = r.HealthyThrough
		}

		doc.Reported = max(doc.Reported, d.ReplicationOf(c.Name).ReportedAt)
		doc.Copies = append(doc.Copies, described)
	}

	doc.SlowFailover = explainSlowFailover(v, d)
	return doc
}

// explainSlowFailover returns the reason why d would have to wait for the
// failover-after parameter if its active copy's host died, rather than the
// shorter host-failover-after. It returns "" if the shorter wait applies, or if
// host failures aren't relevant to d.
func explainSlowFailover(v *tables.View, d tables.Database) string {
	// WasInSync is always false for the active copy.
	isInSync := func(c tables.Copy) bool { return failover.WasInSync(d, c, v.Tables.Applied().Time) }
	switch active := d.ActiveCopy(); {
	case active == nil || len(d.Copies) == 1:
		return ""
	case active.Addr.IsMaildir(): // a Maildir has no host that could fail
		return ""
	case failover.FindHostMember(v.Tables, d, *active) == nil:
		return "no member is known to run on the active copy's host"
	case !slices.ContainsFunc(d.Copies, isInSync):
		return "no passive copy is in sync"
	}
	return ""
}

const (
	// A copy is stale once it has used up 1/staleDivisor of the lag that a
	// failover can recover from, which is the hold time minus a safety margin.
	// With the default parameters, that makes it stale when it's about six
	// hours behind.
	staleDivisor = 8
	// minLiveStaleLag is the lowest staleness threshold for a live copy. A live
	// copy counts as in sync whenever it's healthy, but that's only recorded
	// once a minute.
	minLiveStaleLag = 3 * time.Minute
)

// describeReplication returns the replication status of the passive copy c. Lag
// is measured in time rather than deliveries, because users change their
// mailboxes even when no mail is arriving. The main results are:
//
//   - Behind, the time since the copy was last known to be in sync.
//   - LossFrom, the time when the Safety Net will start deleting mail that a
//     failover to c would need. It's zero if the data-through time is unknown.
//   - Stale, which is set when the copy is far enough behind that an
//     administrator needs to act. See staleDivisor.
func describeReplication(v *tables.View, d tables.Database, c tables.Copy) *api.Replication {
	now := v.Tables.Applied().Time
	hold := v.Params().SafetyNetHoldTime
	record := d.ReplicationOf(c.Name)
	r := &api.Replication{Failures: record.Failures, Failed: record.Failed, Unseeded: record.Unseeded, Waiting: record.Waiting}
	r.StaleSubscriptions, r.NeedsRestart = record.StaleSubscriptions, record.NeedsRestart

	since := now                    // when the copy started falling behind
	staleLag := hold / staleDivisor // lag beyond which it's stale
	missing := failover.ResubmitStartFor(v.Tables, d, c.Name, 0 /* use the recorded time */, now)
	if missing.Through != 0 {
		since = missing.Through
		margin := c.Lag.Std() + safetynet.Slack(v.Params(), c) // the safety margin: the copy's deliberate delay plus an allowance
		staleLag = (hold - margin) / staleDivisor
		b := &v.Settings().Boundary
		// The first mail to be lost is the oldest that a failover would need,
		// which expires one hold time after its delivery. No mail was delivered
		// before the cluster was created.
		r.LossFrom = max(missing.At, b.Created).Add(hold)
		// Nothing expires for a while after the cluster's clock has jumped forward.
		if !missing.BeyondSafetyNet {
			r.LossFrom = max(r.LossFrom, b.ClockStep.PausedUntil)
		}
	} else if n := len(record.Progress); n > 0 {
		// Progress lists the changes of the copy's data-through time, so the
		// last entry says when it became unknown.
		since = record.Progress[n-1].At
	}
	if missing.BeyondSafetyNet { // mail has already been lost, perhaps under a shorter hold time
		r.LossFrom = min(r.LossFrom, now)
		staleLag = 0
	}
	if c.Live {
		staleLag = max(staleLag, minLiveStaleLag)
	}

	r.MayBeEmpty = failover.MayBeEmpty(v.Tables, d, c)
	r.Exceptions, r.Seeding = record.Exceptions, record.Seeding
	// Compute the equivalent of LossFrom for the exceptions, ignoring disabled
	// accounts. Named[0] is the enabled exception that's furthest behind.
	through := record.EnabledThrough // also known for a new account that has no time of its own
	if r.HasLaggingMailboxes() && len(r.Exceptions.Named) > 0 {
		through = max(through, r.Exceptions.Named[0].Through)
	}
	if r.HasLaggingMailboxes() && through != 0 {
		start := failover.ResubmitStartFor(v.Tables, d, c.Name, through, now).At
		r.ExceptionsLossFrom = max(start, v.Settings().Boundary.Created).Add(hold)
	}

	behind := now.Sub(since)
	r.Behind = mail.Duration(behind.Milliseconds())

	// An Unseeded copy still needs its initial sync, which can outlast the
	// staleness limit. Exempt it as long as recent reports show that sync to be
	// underway.
	isAdvancing := r.Unseeded && r.Seeding.Remaining > 0 && now.Sub(record.ReportedAt) < time.Minute
	r.Stale = behind > staleLag && !isAdvancing
	return r
}

// ResubmitsAll reports whether failing over to c would resubmit the entire
// Safety Net and possibly duplicate mail that c already has. This happens if
// c's data-through time is unknown. It's always false for live copies, for
// Maildir copies, which detect duplicates, and for copies that can be checked
// over IMAP.
func ResubmitsAll(v *tables.View, d tables.Database, c tables.Copy) bool {
	skipsDuplicates := c.IMAP != "" || c.Addr.IsMaildir()
	if c.Name == d.Active || c.Live || skipsDuplicates {
		return false
	}
	return failover.ResubmitStartFor(v.Tables, d, c.Name, 0 /* use the recorded time */, v.Tables.Applied().Time).Through == 0
}
