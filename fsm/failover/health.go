package failover

import (
	"slices"
	"strings"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// Members probe every database copy, and the leader proposes the majority's
// verdict whenever it changes, and at least once a minute for a healthy copy.
// We keep the verdicts in the replicated state for two reasons:
//
//   - A failover is checked against them. It normally has to go from an
//     unhealthy copy to a healthy one.
//   - A live copy, one that an administrator has declared to be continuously
//     replicated, is considered in sync as of its last successful health check.
//     That time is stored in CopyRecord.DataThrough. A failover only resubmits
//     mail delivered after that time, so recording too late a time would lose
//     mail.

// RecordHealth stores the members' verdicts on database copies, and returns the
// number stored in the result's Count. It skips copies that have been removed
// or have changed address since they were probed.
//
// The command is rejected if it was created in an earlier Raft term than its
// log entry (t.At), because the current leader may have newer results.
func RecordHealth(t *tables.Tx, c command.Health) command.Result {
	if c.Term != t.At.Term {
		return command.Reject(450, "4.3.2", "stale health check from term %d; the current term is %d", c.Term, t.At.Term)
	}
	n := 0
	for _, result := range c.Copies {
		d, ok := t.Database(result.Database)
		if !ok {
			continue
		}
		if probed := d.Copy(result.Copy); probed != nil && probed.Addr == result.Addr {
			recordCopyHealth(t, d, result)
			n++
		}
	}
	return command.Result{Count: n}
}

// recordCopyHealth stores the verdict on one copy. It logs an event if this is
// the copy's first verdict or its health has changed.
func recordCopyHealth(t *tables.Tx, d tables.Database, result command.CopyHealth) {
	records := t.Health(d.Name) // sorted by copy name
	i, known := slices.BinarySearchFunc(records, result.Copy, func(r tables.CopyRecord, name string) int {
		return strings.Compare(r.Copy, name)
	})
	if !known {
		records = slices.Insert(records, i, tables.CopyRecord{Copy: result.Copy, Addr: result.Addr})
	}
	r := &records[i]

	if !known || r.Healthy != result.Healthy {
		e := tables.BoundaryEvent{
			Kind:   tables.BoundaryCopyDown,
			Object: ops.Copy,
			Name:   d.Name + "/" + result.Copy,
			Reason: tables.Sanitize(result.Text),
		}
		if result.Healthy {
			e.Kind = tables.BoundaryCopyUp
		}
		t.AddEvent(e)
		r.Healthy, r.Since = result.Healthy, t.Now()
	}

	// NeedsTest stays set even if the copy next fails for another reason.
	r.Unwritable = result.Unwritable
	r.NeedsTest = !result.Healthy && (r.NeedsTest || result.Unwritable)
	r.Text = tables.Sanitize(result.Text)
	if result.Healthy {
		r.Text = ""
		r.LastHealthy = t.Now()
	}

	// Recompute the data-through time, which may move it backward. We record it
	// for every copy, but it's only used for live ones.
	if result.Healthy && activeFeedsLiveCopies(d) {
		previous := r.DataThrough
		r.DataThrough = activeCompleteThrough(t, d) // now, unless the active copy is itself missing mail
		// Nothing is replicated while the active copy is down, so the others
		// are only in sync as of the last time it was healthy, however long ago
		// that was. If it has never been seen healthy, there's no such time, so
		// this limit doesn't apply.
		active := slices.IndexFunc(records, func(r tables.CopyRecord) bool { return r.Copy == d.Active })
		if active >= 0 && records[active].LastHealthy != 0 {
			r.DataThrough = min(r.DataThrough, records[active].LastHealthy)
		}
		// A copy that was down can't catch up until both are up together.
		if known && active >= 0 && records[active].LastHealthy < r.Since {
			r.DataThrough = min(r.DataThrough, previous)
		}
		// A server that was reverted to a snapshot passes its health checks,
		// but may still be missing the mail delivered since the snapshot was
		// taken.
		if revert := t.ServerOf(d.Name, r.Copy).Revert; revert.IsPending {
			r.DataThrough = min(r.DataThrough, revert.SnapshotAt)
		}
	}

	t.PutHealth(d.Name, records)
}

// liveThrough returns the data-through time that c's health checks imply. It's
// zero unless c is live and no replication report contradicts that.
func liveThrough(t tables.Tables, d tables.Database, c tables.Copy) mail.Time {
	if r := d.ReplicationOf(c.Name); !c.Live || r.IsDamaged || r.Exceptions != nil {
		return 0
	}
	return t.HealthOf(d, c.Name).DataThrough
}

// activeFeedsLiveCopies reports whether mail delivered to the active copy also
// reaches the database's live copies. We assume that they replicate from the
// database's original active copy and from each other. If a copy that isn't
// live is activated later, such as a nightly backup, they don't get its mail.
func activeFeedsLiveCopies(d tables.Database) bool {
	isFirstActivation := d.Request == 0 // every later activation creates a resubmit request
	return isFirstActivation || d.ActiveCopy().Live
}

// pruneHealth deletes the health records of copies that have been removed or
// have changed address.
func pruneHealth(t *tables.Tx, d tables.Database) {
	records := slices.DeleteFunc(t.Health(d.Name), func(r tables.CopyRecord) bool {
		c := d.Copy(r.Copy)
		return c == nil || c.Addr != r.Addr
	})
	t.PutHealth(d.Name, records)
}
