package view

import (
	"iter"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/failover"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// This file describes mailbox databases for administrators. A database is stored in several copies, of which only
// the active copy gets mail. After a failover, the mail that the new copy lacks is sent again from the Safety Net,
// which keeps delivered mail for the hold time. So the description says whether each copy is fit for a failover.

// Databases returns descriptions of all databases.
func Databases(v *tables.View) iter.Seq[api.Database] {
	return func(yield func(api.Database) bool) {
		for d := range v.Databases() {
			if !yield(Database(v, d)) {
				return
			}
		}
	}
}

// Database describes a database with the health of its copies.
func Database(v *tables.View, d tables.Database) api.Database {
	doc := api.Database{
		Name:        d.Name,
		Active:      d.Active,
		Activation:  d.Activation,
		Since:       d.Since,
		Suspended:   d.Suspended,
		Verify:      d.Verify,
		Request:     RequestID(d.Request),
		TestMailbox: d.TestMailbox,
		Switchover:  d.PendingSwitchover(v.Tables.Applied().Time),
		Quarantine:  d.Quarantine,
		Copies:      []api.DatabaseCopy{},
	}

	if d.Failback != nil {
		doc.Designated = d.Failback.Copy
	}

	records := v.Health(d.Name)
	for _, c := range d.Copies {
		described := api.DatabaseCopy{Copy: c, Unreplicated: d.ReplicationOf(c.Name).Unreplicated}
		isOfCopy := func(r tables.CopyRecord) bool { return r.Copy == c.Name && r.Addr == c.Addr }
		if i := slices.IndexFunc(records, isOfCopy); i >= 0 {
			r := records[i]
			described.Health = &api.CopyHealth{
				Healthy:       r.Healthy,
				Since:         r.Since,
				LastHealthy:   r.LastHealthy,
				Error:         r.Text,
				StoresNothing: r.StoresNothing,
			}
		}

		if c.Name != d.Active {
			described.Replication = describeReplication(v, d, c)
		}
		if r := d.ReplicationOf(c.Name); r.Exceptions != nil { // the exceptions show their own times
			described.DataThrough = r.HealthyThrough
		}

		doc.Reported = max(doc.Reported, d.ReplicationOf(c.Name).Reported)
		doc.Copies = append(doc.Copies, described)
	}

	doc.SlowFailover = explainSlowFailover(v, d)
	return doc
}

// explainSlowFailover returns why host-failover-after does not apply to a database with several copies, or "".
func explainSlowFailover(v *tables.View, d tables.Database) string {
	isInSync := func(c tables.Copy) bool { return failover.WasInSync(d, c, v.Tables.Applied().Time) }
	switch active := d.ActiveCopy(); {
	case active == nil || len(d.Copies) == 1:
		return ""
	case strings.HasPrefix(active.Addr, "maildir:"): // it has no host that could fail
		return ""
	case failover.FindHostMember(v.Tables, d, *active) == nil:
		return "no member is known to run on the active copy's host"
	case !slices.ContainsFunc(d.Copies, isInSync):
		return "no passive copy is in sync"
	}
	return ""
}

const (
	// staleShare sets when a copy is stale: after an eighth of the time that a failover can make up for.
	// With the default parameters that is about six hours, which leaves 41 hours for the repair.
	staleShare = 8
	// liveStaleMin is the least limit for a live copy. Such a copy is replicated all the time, and counts as
	// complete whenever it is healthy, but that time is recorded only once a minute.
	liveStaleMin = 3 * time.Minute
)

// describeReplication returns how well a passive copy follows the active one. Only times count, and not
// deliveries, because users also change their mailboxes while no mail arrives.
//
//  1. The copy is behind by the time since it was last known to be complete (missing.Through).
//  2. A failover would send the mail since missing.At, which is earlier by a margin. The Safety Net begins to delete
//     that mail one hold time later. This is LossFrom.
//  3. The copy is stale, so that an administrator must act, when it has used up a part of that time: see staleShare.
func describeReplication(v *tables.View, d tables.Database, c tables.Copy) *api.Replication {
	now := v.Tables.Applied().Time
	hold := v.Params().SafetyNetHoldTime
	record := d.ReplicationOf(c.Name)
	r := &api.Replication{Failures: record.Failures, Failed: record.Failed, Unseeded: record.Unseeded, Waiting: record.Waiting}
	r.StaleSubscriptions = record.StaleSubscriptions

	since := now               // the copy is behind since this time
	limit := hold / staleShare // it is stale if it is further behind
	missing := failover.MissingSince(v.Tables, d, c.Name, 0, now)
	if missing.Through != 0 {
		since = missing.Through
		margin := c.Lag.Std() + safetynet.Slack(v.Params(), c) // a failover also sends the mail of this time before
		limit = (hold - margin) / staleShare
		b := &v.Settings().Boundary
		r.LossFrom = max(missing.At, b.Created).Add(hold)
		if !missing.BeyondSafetyNet {
			r.LossFrom = max(r.LossFrom, b.Step.PausedUntil)
		}
	} else if n := len(record.Progress); n > 0 { // it is not known which mail it has, so count from its last record
		since = record.Progress[n-1].At
	}
	if missing.BeyondSafetyNet { // mail is gone already, perhaps because the hold time was shorter
		r.LossFrom = min(r.LossFrom, now)
		limit = 0
	}
	if c.Live {
		limit = max(limit, liveStaleMin)
	}

	r.MayBeEmpty = failover.MayBeEmpty(v.Tables, d, c)
	r.Exceptions, r.Seeding = record.Exceptions, record.Seeding
	if r.NeedsRepair() && len(r.Exceptions.Named) > 0 && r.Exceptions.Named[0].Through != 0 {
		start := failover.MissingSince(v.Tables, d, c.Name, r.Exceptions.Named[0].Through, now).At
		r.ExceptionsLossFrom = max(start, v.Settings().Boundary.Created).Add(hold)
	}

	behind := now.Sub(since)
	r.Behind = mail.Duration(behind.Milliseconds())

	// A large site needs longer for its first copy than a seeded one may be behind. An old report proves no progress.
	isAdvancing := r.Unseeded && r.Seeding.Remaining > 0 && now.Sub(record.Reported) < time.Minute
	r.Stale = behind > limit && !isAdvancing
	return r
}

// ResendsAll reports whether a failover to a copy would send everything in the Safety Net again,
// although the copy may have it. Maildirs recognize such mail, and copies with IMAP are asked for it.
func ResendsAll(v *tables.View, d tables.Database, c tables.Copy) bool {
	skipsDuplicates := c.IMAP != "" || strings.HasPrefix(c.Addr, "maildir:")
	if c.Name == d.Active || c.Live || skipsDuplicates {
		return false
	}
	return failover.MissingSince(v.Tables, d, c.Name, 0, v.Tables.Applied().Time).Through == 0
}
