package activemanager

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"mailraft/internal/mail"
	"mailraft/internal/pressure"
)

// This file counts the members' findings as votes. Requiring a majority means
// that one member's network problem can't cause a failover.

// vote is one member's latest finding about one copy. Its timestamps come from
// the leader's clock.
type vote struct {
	Finding
	since    time.Time // when the copy became healthy or unhealthy, as far as we can verify
	received time.Time
}

// isCurrent reports whether v is recent enough to count and refers to c's
// current address.
func (v vote) isCurrent(s *State, c *Copy, now time.Time) bool {
	return v.Addr == c.Addr && now.Sub(v.received) <= voteLifetime(s.FailoverAfter)
}

// receivedPressure is a member's latest report of its back pressure.
type receivedPressure struct {
	pressure.Pressure
	received time.Time
}

// RecordReport records a member's findings and back pressure, replacing its
// previous report. The caller must have authenticated the member. Reports are
// ignored unless Run is in progress, that is, during this member's term as
// leader.
//
// Each finding says how long the copy has been healthy or unhealthy, but we
// only trust that as far as this leader can verify it. The period can't begin
// before the start of the term, or before the member last reported the
// opposite, and its start never moves back. For example, if a member claims a
// day of failures but said the copy was healthy 5 seconds ago, we count 5
// seconds.
func (m *Manager) RecordReport(from mail.MemberID, findings []Finding, p pressure.Pressure) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.termStart.IsZero() {
		return
	}

	now := time.Now()
	m.pressures[from] = receivedPressure{Pressure: p, received: now}
	reported := map[copyKey]bool{}
	for _, f := range findings {
		k := copyKey{database: f.Database, copy: f.Copy}
		reported[k] = true

		claimedSince := now.Add(-max(f.For.Std(), 0))
		f.Text = mail.CleanText(f.Text, maxTextLen)
		v := vote{Finding: f, since: later(m.termStart, claimedSince), received: now}
		last, ok := m.votes[k][from]
		if ok && (last.Addr != v.Addr || last.Healthy != v.Healthy) {
			v.since = later(v.since, last.received)
		} else if ok {
			v.since = later(v.since, last.since)
		}

		if m.votes[k] == nil {
			m.votes[k] = map[mail.MemberID]vote{}
		}
		m.votes[k][from] = v
	}

	// Each report is complete, so withdraw the member's votes on any copies it
	// left out.
	for k, votes := range m.votes {
		if !reported[k] {
			delete(votes, from)
		}
	}
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// voteLifetime returns how long a vote remains valid. It allows for two
// consecutive lost reports.
func voteLifetime(failoverAfter time.Duration) time.Duration {
	return 3*ProbeInterval(failoverAfter) + time.Second
}

// voteTally summarizes the current votes on a copy. If neither dead nor healthy
// is set, the copy's recorded health stays as it is.
//
// Only votes, failing, failureText and hasSteadyVote take non-observers into
// account. countVotes sets the other flags if a majority of the observers
// agree, and evaluateCopy may then override them.
type voteTally struct {
	dead        bool   // has been failing for failover-after
	healthy     bool   // is working now
	steady      bool   // has been working for failover-after
	failureText string // error from one of the failing votes
	votes       int    // number of current votes
	failing     int    // how many of those report a failure
	isDeadEarly bool   // dead before failover-after has elapsed, because its host is down

	hasSteadyVote bool // at least one member has seen it work for failover-after (see revert.go)
	unwritable    bool // reachable, but failed to store a test message
	passedTest    bool // stored a test message; for a passive copy, only while the active copy is rejecting them
}

// evaluateCopy tallies the votes on c, then adjusts the result using host
// pings, which detect a dead host sooner than probes do. If the active copy's
// host is dead and another copy can take over early, the active copy counts as
// dead and the other as steady, so that failover can start right away. m.mu
// must be held.
func (m *Manager) evaluateCopy(s *State, d *Database, c *Copy, now time.Time) voteTally {
	tally := m.countVotes(s, d.Name, c, now)
	canTakeOver := func(other Copy) bool { return m.canTakeOverEarly(s, d, &other, now) }

	switch {
	case c.Name == d.Active && !tally.dead && slices.ContainsFunc(d.Copies, canTakeOver):
		return voteTally{dead: true, isDeadEarly: true, failureText: "host is unreachable"}
	case c.IsHostSilent:
		// c's host has stopped responding to the leader's pings. Probes take
		// longer to time out, so the votes may still say it's healthy. Don't
		// let them mark a copy that we've just replaced as healthy again.
		tally.healthy, tally.steady = false, false
	case canTakeOver(*c):
		tally.steady = true
	}
	return tally
}

// canTakeOverEarly reports whether c may replace an active copy whose host is
// dead, without waiting for failover-after. Replication to c must have been
// working until the host died. m.mu must be held.
//
// We can't expect a majority to find c steady at this point. There may be only
// two observers, and the one on the dead host counts until it has been silent
// for at least failover-after. If it was the leader, all votes also date from
// the start of the new term. Instead we trust c.Healthy, the verdict recorded
// earlier in the replicated state, provided that there are current votes and
// they all agree with it.
func (m *Manager) canTakeOverEarly(s *State, d *Database, c *Copy, now time.Time) bool {
	// If its host is dead, the active copy is IsHostSilent too, so it can't be
	// its own replacement.
	isBarred := d.Suspended || c.Suspended || c.IsUnusable || c.IsHostSilent
	if !d.IsHostDead || !c.WasInSync || isBarred {
		return false
	}

	tally := m.countVotes(s, d.Name, c, now)
	return c.Healthy && tally.votes > 0 && tally.failing == 0
}

// countVotes tallies the current votes on c. m.mu must be held.
func (m *Manager) countVotes(s *State, database string, c *Copy, now time.Time) voteTally {
	votes := m.votes[copyKey{database: database, copy: c.Name}]
	isCurrent := func(v vote) bool { return v.isCurrent(s, c, now) }
	hasMajority := func(matches func(vote) bool) bool {
		agreeing := 0
		for _, id := range s.Observers {
			if v, ok := votes[id]; ok && isCurrent(v) && matches(v) {
				agreeing++
			}
		}
		return agreeing > len(s.Observers)/2
	}
	// A vote is sustained if the copy's health hasn't changed for
	// failover-after. Measure only up to when the vote was received, because we
	// don't know what has happened since.
	isSustained := func(v vote) bool { return v.received.Sub(v.since) >= s.FailoverAfter }
	tally := voteTally{
		dead:    hasMajority(func(v vote) bool { return !v.Healthy && isSustained(v) }),
		healthy: hasMajority(func(v vote) bool { return v.Healthy }),
		steady:  hasMajority(func(v vote) bool { return v.Healthy && isSustained(v) }),

		unwritable: hasMajority(func(v vote) bool { return v.Unwritable }),
		passedTest: hasMajority(func(v vote) bool { return v.Test == TestStored }),
	}
	// Members may disagree about why the copy is dead. Unless a majority can't
	// reach it at all, assume that it can't store mail. That's the safer
	// choice, because its replacement must then pass a test message first.
	if tally.dead && !hasMajority(func(v vote) bool { return !v.Healthy && !v.Unwritable }) {
		tally.unwritable = true
	}
	for _, id := range slices.Sorted(maps.Keys(votes)) { // sorted so that failureText is deterministic
		if v := votes[id]; isCurrent(v) {
			tally.votes++
			tally.hasSteadyVote = tally.hasSteadyVote || v.Healthy && isSustained(v)
			if !v.Healthy {
				tally.failing++
				tally.failureText = cmp.Or(tally.failureText, v.Text)
			}
		}
	}
	return tally
}

// obstacle explains to an administrator why the copy can't be activated. Call
// it only if the copy isn't steady, or isn't yet recorded as healthy in the
// replicated state.
func (t voteTally) obstacle() string {
	switch {
	case t.votes == 0:
		return "not yet checked by any member"
	case t.steady:
		return "not yet declared healthy"
	case t.healthy:
		return "not yet healthy for long enough"
	case t.unwritable:
		return "cannot store mail: " + t.failureText
	case t.failureText != "":
		return "not responding: " + t.failureText
	}
	return "not reported healthy by a majority"
}

const pressureLifetime = 30 * time.Second

// Pressures returns the back pressure that the members have reported recently,
// ordered by ID. It leaves the names empty.
func (m *Manager) Pressures() (members []pressure.Member) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(m.pressures)) {
		if p := m.pressures[id]; time.Since(p.received) <= pressureLifetime {
			members = append(members, pressure.Member{ID: id, Pressure: p.Pressure})
		}
	}
	return members
}
