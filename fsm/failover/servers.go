package failover

import (
	"slices"
	"strings"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Dovecot still sends its greeting when its user database is down, so a copy
// can pass the members' health checks while no user can get mail. To catch
// this, each server tests a sample of users every few seconds and reports the
// result. It also reports on its self-test, which exercises Dovecot with a
// temporary mailbox.
//
// This file records those reports and decides whether they justify a failover.
// That's only possible if the active server can't serve users, or if its
// self-test shows that IMAP has been broken since a reboot.

const (
	// maxReportGap is the longest gap between reports over which we assume that
	// a server's state didn't change.
	maxReportGap = 45 * time.Second
	// unservedCooldown is the minimum interval between failovers caused by
	// server reports. It prevents flapping.
	unservedCooldown = time.Hour
)

// RecordServerReport stores a mailbox server's report on its own services. It
// may also create a resubmit request, if the active server has rebooted or one
// of its mail disks has come back.
func RecordServerReport(t *tables.Tx, c command.ServerReport) command.Result {
	d, ok := t.Database(c.Database)
	if !ok {
		return command.Reject(550, "5.1.0", "database %q not found", c.Database)
	}
	reporting := d.Copy(c.Copy)
	if reporting == nil {
		return command.Result{Rejected: unknownCopy(&d, c.Copy)}
	}

	records, r := ensureServerRecord(t, d, *reporting)
	last := *r
	// Restart UsersSince if the result changes or reports were missed.
	hasGap := t.Now().Sub(r.ReportedAt) > maxReportGap
	if hasGap || r.Report.Users != c.Report.Users {
		r.UsersSince = t.Now()
	}
	r.Member, r.ReportedAt, r.Report = c.Member, t.Now(), c.Report.Shorten()
	trackRebootRecovery(t, d, last, r)

	// Only the active server receives mail, so only its disk is tracked.
	r.DiskMissingSince = 0
	if r.Copy == d.Active {
		r.DiskMissingSince = trackDisk(t, d, last, r.Report)
	}
	t.PutServers(d.Name, records)
	return command.ChangedOne
}

// ensureServerRecord returns all of d's server records and a pointer to the one
// for c, inserting it if necessary. The caller must save any changes with
// t.PutServers.
func ensureServerRecord(t *tables.Tx, d tables.Database, c tables.Copy) ([]tables.ServerRecord, *tables.ServerRecord) {
	records := t.Servers(d.Name)
	i, isKnown := slices.BinarySearchFunc(records, c.Name, func(r tables.ServerRecord, name string) int {
		return strings.Compare(r.Copy, name)
	})
	if !isKnown {
		records = slices.Insert(records, i, tables.ServerRecord{Copy: c.Name, Addr: c.Addr})
	}
	return records, &records[i]
}

// pruneServers deletes the server records of copies that have been removed or
// have changed address.
func pruneServers(t *tables.Tx, d tables.Database) {
	records := t.Servers(d.Name)
	if len(records) == 0 {
		return
	}

	t.PutServers(d.Name, slices.DeleteFunc(records, func(r tables.ServerRecord) bool {
		c := d.Copy(r.Copy)
		return c == nil || c.Addr != r.Addr
	}))
}

// MayBeEmpty reports whether a passive copy is responding but may have lost its
// mailboxes. Such a copy isn't activated automatically.
//
// This is the case if its mail disk is missing and it can't serve users, or if
// it came back from an outage and hasn't reported since. A blank machine at a
// lost server's address looks just like a rebooted server, except that it
// doesn't report. Silence without an outage isn't enough, because a stopped
// reporting service mustn't prevent a failover.
func MayBeEmpty(t tables.Tables, d tables.Database, c tables.Copy) bool {
	server, health := t.ServerOf(d.Name, c.Name), t.HealthOf(d, c.Name)
	if server.ReportedAt == 0 || !health.Healthy {
		return false
	}
	if server.Report.Users == tables.UsersFailed && server.Report.Has(tables.FindingDiskMissing) {
		return true
	}

	// health.Since is when the copy started responding again. If that's well
	// after the last sign of its mailboxes, it has had an outage and we've
	// heard nothing since. Replication counts as a sign too.
	lastSeen := max(server.ReportedAt, c.DataThrough, d.ReplicationOf(c.Name).HealthyThrough)
	return health.Since.Sub(lastSeen) > maxReportGap
}

// HasSlowLookups reports whether a copy's server has recently reported slow
// user lookups in Dovecot. The test message that members deliver to check the
// copy would then time out too, which mustn't cause a failover.
func HasSlowLookups(t tables.Tables, d tables.Database, copy string) bool {
	r := t.ServerOf(d.Name, copy)
	return r.Report.Has(tables.FindingLookupSlow) && t.Applied().Time.Sub(r.ReportedAt) <= maxReportGap
}

// FindServingCopy looks for a copy to fail over to when the active copy is
// responding but can't serve users. It returns the name of a passive copy that
// has been serving users for at least failover-after while the active one
// couldn't, along with the active copy's error.
//
// The name is empty if there's no such copy, if a switchover is pending, or if
// the last failover of this kind was less than unservedCooldown ago. The caller
// must still check the usual conditions for an automatic activation.
func FindServingCopy(t tables.Tables, d tables.Database, now mail.Time) (name, failure string) {
	isCoolingDown := d.UnservedFailoverAt != 0 && now.Sub(d.UnservedFailoverAt) < unservedCooldown
	if isCoolingDown || d.PendingSwitchover(now) != 0 {
		return "", ""
	}

	// Ignore servers that haven't reported recently. t.Servers returns a copy,
	// so it's safe to modify.
	records := slices.DeleteFunc(t.Servers(d.Name), func(r tables.ServerRecord) bool { return now.Sub(r.ReportedAt) > maxReportGap })
	i := slices.IndexFunc(records, func(r tables.ServerRecord) bool { return r.Copy == d.Active })
	if i < 0 {
		return "", ""
	}

	active := records[i]
	failingSince := active.UsersSince
	switch {
	case active.Report.Users == tables.UsersFailed:
		failure = active.Report.UsersError
	case hasBootedWithoutIMAP(active):
		failure = "IMAP sessions cannot start"
		// UsersSince ignores IMAP, and a quick reboot doesn't reset it.
		failingSince = max(failingSince, active.Reboot.BootedAt)
		// It's the self-test that found the problem, so only consider servers
		// that pass it. That also rules out the active one.
		records = slices.DeleteFunc(records, func(r tables.ServerRecord) bool { return !r.Report.HasPassedSelfTest })
	default:
		return "", ""
	}

	// The servers may share a user database. When it fails or recovers, one
	// server reports that a few seconds before the other, and briefly looks
	// worse or better. To avoid failing over because of this, only count the
	// period covered by both servers' reports since the last activation.
	for _, passive := range records {
		start := max(failingSince, passive.UsersSince, d.ActivatedAt)
		end := min(active.ReportedAt, passive.ReportedAt)
		if passive.Report.Users == tables.UsersServed && end.Sub(start) >= t.Params().FailoverAfter {
			return passive.Copy, failure
		}
	}
	return "", ""
}
