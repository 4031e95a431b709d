package failover

import (
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A server that was reverted to a snapshot passes every health check, but it
// lacks recent mail and will reuse UIDs. The member on that host notices the
// older disk and reports it. The revert is then pending until one of two things
// happens:
//
//   - Replication brings the passive copy up to date.
//   - The copy is activated, which resubmits the missing mail and raises its UIDs.
//
// In the meantime, an active copy fails over and a passive one is impaired.

// RecordRevert applies a member's report that its disk was reverted to the
// copies on that member's host. Repeating a report has no effect.
func RecordRevert(t *tables.Tx, c command.Rollback) (answer command.Answer) {
	for _, d := range slices.Collect(t.Databases()) {
		records := t.Servers(d.Name)
		i := slices.IndexFunc(records, func(r tables.ServerRecord) bool { return r.Member == c.Member })
		if i < 0 || records[i].Revert.ID == c.RevertID {
			continue
		}

		r := &records[i]
		snapshotAt := c.From
		if r.Revert.IsPending { // the new snapshot may have been taken of the reverted disk
			snapshotAt = min(snapshotAt, r.Revert.SnapshotAt)
		}
		r.Revert = tables.Revert{ID: c.RevertID, ReportedAt: t.Now(), SnapshotAt: snapshotAt, IsPending: true}
		t.PutServers(d.Name, records)
		if f := d.Failback; f != nil && f.Copy == r.Copy && isLongRevert(r.Revert) {
			f.IsManual = true
		}

		// Replication may already have run from a reverted active copy, so the
		// progress reported for its standbys can't be trusted either.
		for k := range d.Copies {
			if x := &d.Copies[k]; x.Name == r.Copy || r.Copy == d.Active {
				x.DataThrough = min(x.DataThrough, snapshotAt)
				d.ReplicationOf(x.Name).Exceptions = nil
			}
		}
		recordProgress(t, &d)
		t.PutDatabase(d)
		answer.Count++
	}
	return answer
}

// isLongRevert reports whether a pending revert has undone more than maxDowntime.
// Replication restores the mail, but not changed passwords or disabled accounts.
func isLongRevert(r tables.Revert) bool {
	return r.IsPending && r.ReportedAt.Sub(r.SnapshotAt) > maxDowntime
}

// IsReverted reports whether the server of a copy has a pending revert.
func IsReverted(t tables.Tables, d tables.Database, copy string) bool {
	return t.ServerOf(d.Name, copy).Revert.IsPending
}

// CanReplaceReverted reports whether the active copy is reverted and users would
// be better off on copy c. The caller must still check for suspensions.
func CanReplaceReverted(t tables.Tables, d tables.Database, c tables.Copy, now mail.Time) bool {
	if !IsReverted(t, d, d.Active) || IsReverted(t, d, c.Name) {
		return false
	}
	return !slices.ContainsFunc(RateCopy(t, d, c, now), func(f Fault) bool { return f.HitsAll })
}

// recordResync ends the pending revert of a passive copy if the reported run
// began after the revert and has brought every mailbox up to date.
func recordResync(t *tables.Tx, d tables.Database, reported tables.Copy, c command.DatabaseChange) {
	hasException := c.Exceptions != nil && c.Exceptions.Count > c.Exceptions.Disabled
	if hasException || c.Failures > 0 || c.Run.Waiting > 0 || c.Run.Damage != tables.Undamaged {
		return
	}

	revert := t.ServerOf(d.Name, reported.Name).Revert
	if reported.DataThrough > max(revert.ReportedAt, d.Since) && !IsReverted(t.Tables, d, d.Active) {
		endRevert(t, d, reported)
	}
}

func endRevert(t *tables.Tx, d tables.Database, c tables.Copy) {
	if records, r := findServerRecord(t, d, c); r.Revert.IsPending {
		r.Revert.IsPending = false
		t.PutServers(d.Name, records)
	}
}
