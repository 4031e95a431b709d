package failover

import (
	"slices"
	"strings"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A Dovecot whose user database is dead still greets, so the members find its copy healthy while no user gets mail. Each
// server therefore tries some users every few seconds, and reports the result. This file records these reports, and decides
// whether they justify a failover. The only other finding that causes one is broken IMAP right after a reboot.

const (
	// reportGapMax is the longest time between two reports that still proves what the server did in between.
	reportGapMax = 45 * time.Second
	// unservedPause is the least time between two failovers for this reason, so that a database does not move back and forth.
	unservedPause = time.Hour
)

// Server applies the command ServerReport.
func Server(t *tables.Tx, c command.ServerReport) command.Answer {
	d, ok := t.Database(c.Database)
	if !ok {
		return command.Refuse(550, "5.1.0", "database %q not found", c.Database)
	}
	reporting := d.Copy(c.Copy)
	if reporting == nil {
		return command.Answer{Refused: unknownCopy(&d, c.Copy)}
	}

	records, r := findServerRecord(t, d, *reporting)
	last := *r
	hasGap := t.Now().Sub(r.Reported) > reportGapMax
	if hasGap || r.Report.Users != c.Report.Users {
		r.UsersSince = t.Now()
	}
	r.Member, r.Reported, r.Report = c.Member, t.Now(), c.Report.Shorten()
	trackReturn(t, d, last, r)

	r.DiskMissingSince = 0
	if r.Copy == d.Active {
		r.DiskMissingSince = trackDisk(t, d, last, r.Report)
	}
	t.PutServers(d.Name, records)
	return command.Changed
}

// findServerRecord returns the records of the servers of a database, and among them that of a copy, which it adds if necessary.
func findServerRecord(t *tables.Tx, d tables.Database, c tables.Copy) ([]tables.ServerRecord, *tables.ServerRecord) {
	records := t.Servers(d.Name)
	i, isKnown := slices.BinarySearchFunc(records, c.Name, func(r tables.ServerRecord, name string) int {
		return strings.Compare(r.Copy, name)
	})
	if !isKnown {
		records = slices.Insert(records, i, tables.ServerRecord{Copy: c.Name, Addr: c.Addr})
	}
	return records, &records[i]
}

// dropOldServers removes the records of copies that were removed or have another address now.
func dropOldServers(t *tables.Tx, d tables.Database) {
	records := t.Servers(d.Name)
	if len(records) == 0 {
		return
	}

	t.PutServers(d.Name, slices.DeleteFunc(records, func(r tables.ServerRecord) bool {
		c := d.Copy(r.Copy)
		return c == nil || c.Addr != r.Addr
	}))
}

// MayBeEmpty reports whether a passive copy answers, but may lack the mailboxes that it had. Such a copy is not activated automatically.
//
// A new machine at the address of a lost server looks like that server after a reboot, except that it does not report. Mere silence
// is no such sign, because a stopped service must not prevent a failover.
func MayBeEmpty(t tables.Tables, d tables.Database, c tables.Copy) bool {
	server, health := t.ServerOf(d.Name, c.Name), t.HealthOf(d, c.Name)
	if server.Reported == 0 || !health.Healthy {
		return false
	}
	if server.Report.Users == tables.UsersFailed && server.Report.Has(tables.FindingDiskMissing) {
		return true
	}

	lastSign := max(server.Reported, c.DataThrough, d.ReplicationOf(c.Name).HealthyThrough)
	return health.Since.Sub(lastSign) > reportGapMax
}

// HasSlowLookups reports whether the server of a copy says that Dovecot is slow to look up users. A test message would then time
// out too, and must not cause a failover.
func HasSlowLookups(t tables.Tables, d tables.Database, copy string) bool {
	r := t.ServerOf(d.Name, copy)
	return r.Report.Has(tables.FindingLookupSlow) && t.Applied().Time.Sub(r.Reported) <= reportGapMax
}

// FindServingCopy returns a passive copy that has served users during a whole failover-after in which the active copy has
// served none, and the error of the active copy. The name is empty if there is none, or if no such failover is allowed now.
// The caller must still check what each automatic activation needs.
func FindServingCopy(t tables.Tables, d tables.Database, now mail.Time) (name, failure string) {
	isPaused := d.UnservedAt != 0 && now.Sub(d.UnservedAt) < unservedPause
	if isPaused || d.PendingSwitchover(now) != 0 {
		return "", ""
	}

	records := slices.DeleteFunc(t.Servers(d.Name), func(r tables.ServerRecord) bool { return now.Sub(r.Reported) > reportGapMax })
	i := slices.IndexFunc(records, func(r tables.ServerRecord) bool { return r.Copy == d.Active })
	if i < 0 {
		return "", ""
	}

	active := records[i]
	switch {
	case active.Report.Users == tables.UsersFailed:
		failure = active.Report.UsersError
	case hasBootedWithoutIMAP(active):
		failure = "IMAP sessions cannot start"
		records = slices.DeleteFunc(records, func(r tables.ServerRecord) bool { return !r.Report.HasPassedSelfTest })
	default:
		return "", ""
	}

	// Both servers may use the same user database. When it fails or returns, one of them reports that some seconds before the
	// other, and then looks worse or better. So only the time that the reports of both servers cover counts.
	for _, passive := range records {
		began := max(active.UsersSince, passive.UsersSince, d.Since)
		ended := min(active.Reported, passive.Reported)
		if passive.Report.Users == tables.UsersServed && ended.Sub(began) >= t.Params().FailoverAfter {
			return passive.Copy, failure
		}
	}
	return "", ""
}
