package failover

import (
	"strings"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// When the active copy's entire host dies, we can fail over sooner, after
// host-failover-after instead of failover-after. This file implements the two
// preconditions that depend on replicated state. A member must run on that
// host, so that its silence confirms the host's death, and another copy must be
// in sync.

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
// none is known. That's either the member named in the reports from c's mailbox
// server, or one whose address has the same host as c.Addr
// (SCHEME://HOST[:PORT]). Retired members never match. The result is always nil
// if c.Addr lacks a host, or is a loopback address, which doesn't identify one.
func FindHostMember(t tables.Tables, d tables.Database, c tables.Copy) *tables.Member {
	host := trimPort(HostPort(c))
	isLoopback := host == "localhost" || host == "[::1]" || strings.HasPrefix(host, "127.")
	if host == "" || isLoopback {
		return nil
	}

	reporter := t.ServerOf(d.Name, c.Name).Member
	for _, m := range t.Settings().Members {
		isOnHost := m.ID == reporter || strings.EqualFold(trimPort(m.Addr), host)
		if isOnHost && !m.IsRetired() {
			return &m
		}
	}
	return nil
}

// HostPort returns the HOST:PORT of c's mailbox server, using the scheme's
// default port if c.Addr has none. It returns "" if c.Addr has no host.
func HostPort(c tables.Copy) string {
	_, rest, _ := strings.Cut(string(c.Addr.Key()), "://")
	hostPort, _, _ := strings.Cut(rest, "/")
	return hostPort
}

// trimPort returns the HOST in HOST:PORT, or "" if addr has no port.
func trimPort(addr string) string { return addr[:max(strings.LastIndex(addr, ":"), 0)] }

// WasInSync reports whether replication to the passive copy c was still working
// at the time until, which is typically when the active host died. Later
// failures don't count, since losing that host breaks replication too.
// Individual mailboxes may still have been failing or behind. until must be
// recent, because we only know the time of the latest success.
//
// It returns false for the active copy, and for copies with a lag.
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
	// A live copy is replicated continuously, so it's in sync as long as its
	// source is the active copy. It isn't if, say, a nightly backup has been
	// activated.
	case c.Live:
		return activeFeedsLiveCopies(d)
	case r.IsBroken():
		// The latest run failed as a whole, which only matters if it happened
		// before until. Its timestamp may be too early to tell, because a
		// leader elected after the host died resumes the clock from the last
		// log entry. Instead, require a success so close to until that no run
		// could have failed in between.
		return until.Sub(lastSync) <= maxSyncGapIfBroken
	}
	return until.Sub(lastSync) <= maxSyncGap
}
