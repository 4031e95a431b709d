package view

import (
	"iter"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/failover"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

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
	doc := api.Database{Name: d.Name, Active: d.Active, Activation: d.Activation, Since: d.Since, Suspended: d.Suspended, Verify: d.Verify,
		Request: RequestID(d.Request), TestMailbox: d.TestMailbox, Copies: []api.DatabaseCopy{}}
	records := v.Health(d.Name)
	for _, c := range d.Copies {
		x := api.DatabaseCopy{Copy: c}
		if i := slices.IndexFunc(records, func(r tables.CopyRecord) bool { return r.Copy == c.Name && r.Addr == c.Addr }); i >= 0 {
			x.Health = &api.CopyHealth{Healthy: records[i].Healthy, Since: records[i].Since, LastHealthy: records[i].LastHealthy, Error: records[i].Text,
				StoresNothing: records[i].StoresNothing}
		}
		if c.Name != d.Active {
			x.Replication = describeReplication(v, d, c)
		}
		doc.Reported = max(doc.Reported, d.ReplicationOf(c.Name).Reported)
		doc.Copies = append(doc.Copies, x)
	}
	return doc
}

const (
	// staleShare sets when a copy is stale: after an eighth of the time that a failover can make up for.
	// With the default parameters that is about six hours, which leaves 41 hours for the repair.
	staleShare = 8
	// liveStaleMin is the least limit for a live copy, whose time advances only once a minute.
	liveStaleMin = 3 * time.Minute
)

// describeReplication returns how well a passive copy follows the active one. Only times count, and not
// deliveries, because users also change their mailboxes while no mail arrives.
func describeReplication(v *tables.View, d tables.Database, c tables.Copy) *api.Replication {
	now, hold, record := v.Tables.Applied().Time, v.Params().SafetyNetHoldTime, d.ReplicationOf(c.Name)
	r := &api.Replication{Failures: record.Failures, Failed: record.Failed}
	since, limit := now, hold/staleShare
	missing := failover.MissingSince(v.Tables, d, c.Name, 0, now)
	if missing.Through != 0 {
		since, limit = missing.Through, (hold-missing.Through.Sub(missing.At))/staleShare
		r.LossFrom = max(missing.At, v.Settings().Boundary.Created).Add(hold)
	} else if n := len(record.Progress); n > 0 {
		since = record.Progress[n-1].At
	}
	if missing.BeyondSafetyNet { // the hold time may have been shorter
		r.LossFrom, limit = min(r.LossFrom, now), 0
	}
	if c.Live {
		limit = max(limit, liveStaleMin)
	}
	behind := now.Sub(since)
	r.Behind, r.Stale = mail.Duration(behind.Milliseconds()), behind > limit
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
