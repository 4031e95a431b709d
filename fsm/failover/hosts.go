package failover

import (
	"strings"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// When the active copy's entire host dies, we can fail over sooner, after
// host-failover-after instead of failover-after. This file implements the two
// preconditions that depend on replicated state: a member must run on that
// host, and another copy must be in sync.

const (
	// maxSyncGap is the longest gap between successful replication reports at
	// which we still consider a copy in sync. It allows for routine failures,
	// such as during a Dovecot reload, which the replication service only
	// reports if they persist.
	maxSyncGap = 30 * time.Second
	// maxSyncGapIfBroken replaces maxSyncGap if the latest report says that the
	// whole run failed, rather than individual mailboxes. It's the normal
	// interval between reports, plus a margin.
	maxSyncGapIfBroken = 10 * time.Second
)

// FindHostMember returns the member that runs on the same host as c, or nil if
// none is known. A member matches if it's named in the reports that c's mailbox
// server sends about itself, or if its address has the same host as c's.
// Retired members never match, and neither does a copy with a loopback address,
// which doesn't identify a host.
func FindHostMember(t tables.Tables, d tables.Database, c tables.Copy) *tables.Member {
	_, addr, _ := strings.Cut(c.Addr, "://")
	host := trimPort(addr)
	isLoopback := host == "localhost" || host == "[::1]" || strings.HasPrefix(host, "127.")
	if host == "" || isLoopback {
		return nil
	}

	reporter := t.ServerOf(d.Name, c.Name).Member
	for _, m := range t.Settings().Members {
		isOnHost := m.ID == reporter || strings.EqualFold(trimPort(m.Addr), host)
		if isOnHost && m.RetiredAt == 0 {
			return &m
		}
	}
	return nil
}

// trimPort returns the HOST in HOST:PORT, or "" if addr has no port.
func trimPort(addr string) string { return addr[:max(strings.LastIndex(addr, ":"), 0)] }

// WasInSync reports whether replication to the passive copy c was still working
// at the time until, which is typically when the active host died. Later
// failures don't count, since losing that host breaks replication too.
// Individual mailboxes may still have been failing or behind. until must be
// recent, because we only know the time of the latest success.
//
// It returns false for the active copy, and for copies with a deliberate
// replication delay (Lag).
func WasInSync(d tables.Database, c tables.Copy, until mail.Time) bool {
	r := d.ReplicationOf(c.Name)
	lastSync := r.LastSuccess
	// If c was active until a planned switchover, it was in sync at that moment
	// (d.ActivatedAt), even if there hasn't been a report about it yet.
	if c.Name == d.Previous && !d.IsFailover {
		lastSync = max(lastSync, d.ActivatedAt)
	}

	switch {
	case c.Name == d.Active, c.Lag != 0:
		return false
	// A live copy is replicated continuously. We assume that its source is the
	// database's first active copy or another live one. If any other copy is
	// active, such as a nightly backup, the live copies don't get its mail.
	case c.Live:
		return activeFeedsLiveCopies(d)
	case r.IsBroken():
		// The latest run failed, which only matters if it happened before
		// until. The report's timestamp can't tell us. If the leader died with
		// the host, the new leader's clock resumes from the last log entry, so
		// a later report can appear to be earlier. Instead, require a success
		// so close to until that there was no time for another run in between.
		return until.Sub(lastSync) <= maxSyncGapIfBroken
	}
	return until.Sub(lastSync) <= maxSyncGap
}
