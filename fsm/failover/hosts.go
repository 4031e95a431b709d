package failover

import (
	"strings"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// If the whole host of the active copy is dead, the database fails over after host-failover-after instead of failover-after.
// This file has the two conditions for that which the state knows: a member shares that host, and another copy is in sync.

const (
	// syncGapMax is the longest time between two reports of a working replication, which keeps quiet about short failures.
	syncGapMax = 30 * time.Second
	// roundGapMax is the usual time between two reports, with a margin.
	roundGapMax = 10 * time.Second
)

// FindHostMember returns the member that runs on the host of a copy, or nil. The server of a site names its member in its
// reports. Elsewhere, the addresses of the copy and of the member must have the same host.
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

// trimPort returns the host of HOST:PORT, or "" if there is no port.
func trimPort(addr string) string { return addr[:max(strings.LastIndex(addr, ":"), 0)] }

// WasInSync reports whether the replication to a passive copy worked as a whole until a recent time. Single mailboxes may
// have failed or lagged. A later failure does not count, because the death of the active host causes one.
func WasInSync(d tables.Database, c tables.Copy, until mail.Time) bool {
	r := d.ReplicationOf(c.Name)
	lastSync := r.WorkedAt
	if c.Name == d.Previous && !d.IsFailover { // it was the source until a planned switch, so it may have no report yet
		lastSync = max(lastSync, d.Since)
	}

	switch {
	case c.Name == d.Active, c.Lag != 0:
		return false
	case c.Live:
		return feedsLiveCopies(d)
	case r.IsBroken():
		// The time of the failed report proves nothing, because a new leader begins with the time of the last log entry.
		return until.Sub(lastSync) <= roundGapMax
	}
	return until.Sub(lastSync) <= syncGapMax
}
