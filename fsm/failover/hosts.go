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
	// which we still consider a copy in sync. It allows for brief failures,
	// which the replication service doesn't report.
	maxSyncGap = 30 * time.Second
	// maxSyncGapIfBroken replaces maxSyncGap if the latest replication run
	// failed entirely. It's the normal interval between reports, plus a margin.
	maxSyncGapIfBroken = 10 * time.Second
)

// FindHostMember returns the member that runs on the same host as c, or nil if
// none is known. A member matches if the server's reports name it, or if its
// address has the same host as the copy's. Retired members and copies with a
// loopback address never match.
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
		if isOnHost && m.Retired == 0 {
			return &m
		}
	}
	return nil
}

// trimPort returns the HOST in HOST:PORT, or "" if addr has no port.
func trimPort(addr string) string { return addr[:max(strings.LastIndex(addr, ":"), 0)] }

// WasInSync reports whether replication to the passive copy c was still working
// at the time until, which is typically when the active host died and must be
// recent. Later failures don't count, since losing that host breaks replication
// too. Individual mailboxes may still have been failing or behind.
//
// It returns false for the active copy, and for copies with a deliberate
// replication delay (Lag).
func WasInSync(d tables.Database, c tables.Copy, until mail.Time) bool {
	r := d.ReplicationOf(c.Name)
	lastSync := r.LastSuccess
	// If c was active until a planned switchover, it was in sync at that moment
	// (d.Since), even if there hasn't been a report about it yet.
	if c.Name == d.Previous && !d.IsFailover {
		lastSync = max(lastSync, d.Since)
	}

	switch {
	case c.Name == d.Active, c.Lag != 0:
		return false
	// A continuously replicated copy is in sync as long as the active copy's
	// mail reaches it.
	case c.Live:
		return feedsLiveCopies(d)
	case r.IsBroken():
		// The latest run failed, which only matters if it happened before
		// until. Its timestamp can't tell us, because a new leader's clock
		// resumes from the last log entry and so may be behind. Instead,
		// require a success so close to until that there was no time for
		// another run in between.
		return until.Sub(lastSync) <= maxSyncGapIfBroken
	}
	return until.Sub(lastSync) <= maxSyncGap
}
