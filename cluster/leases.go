package cluster

import (
	"sync"
	"time"

	"mailraft/internal/mail"
)

// This file tracks the delivery leases that the leader has granted. The leader
// uses these records to decide two things: whether a member has gone without a
// lease for so long (the takeover span) that its messages should be reassigned,
// and whether it has definitely stopped delivering, so that reassigning them
// won't cause duplicates.

// withMargin returns how long the leader must wait to be sure that a lease has
// expired, allowing for clock rates that differ by up to 10%.
func withMargin(lease time.Duration) time.Duration { return lease + lease/10 }

// Heartbeats holds the most recent heartbeat from each member that has sent one
// in the current term.
type Heartbeats map[mail.MemberID]Heartbeat

// termLeases tracks the leases granted during one leader term. It never reads a
// clock. Callers pass the leader's boot time (see Clock) as now, and all
// recorded times use that scale.
type termLeases struct {
	began time.Duration // start of the term
	// maxEarlierLease is how long after began a lease from an earlier leader
	// could still be valid. It's set before the term opens.
	maxEarlierLease time.Duration

	mu             sync.Mutex
	lastConfirmed  time.Duration // when a majority last confirmed our leadership
	confirmedSince time.Duration // start of the current run of regular confirmations
	members        map[mail.MemberID]*memberLeases
}

// memberLeases holds one member's latest heartbeat and lease state.
type memberLeases struct {
	heartbeat  Heartbeat
	heard      bool          // heartbeat is valid
	since      time.Duration // when the member was first seen in this term, or last seen down
	grantedAt  time.Duration // time of the last grant; 0 if none
	until      time.Duration // when every lease granted in this term will have expired
	blocked    bool          // see Node.BlockLeases
	blockCount int           // number of times blocked; see recordHeartbeat

	// Stall detection.
	advancedAt  time.Duration // when the member last made progress or was caught up
	leaderIndex uint64        // leader's applied index at the previous heartbeat
	target      uint64        // index the member must reach within a span of targetSetAt
	targetSetAt time.Duration
}

func newTermLeases(began time.Duration, members []mail.MemberID) *termLeases {
	t := &termLeases{
		began:           began,
		maxEarlierLease: MaxLease,
		lastConfirmed:   began,
		confirmedSince:  began,
		members:         map[mail.MemberID]*memberLeases{},
	}
	for _, id := range members {
		t.member(id, began)
	}
	return t
}

func (t *termLeases) member(id mail.MemberID, now time.Duration) *memberLeases {
	m := t.members[id]
	if m == nil {
		m = &memberLeases{since: now}
		t.members[id] = m
	}
	return m
}

// recordHeartbeat records a heartbeat that arrived at now, when the leader's
// applied index was index.
//
// It returns a ticket to pass to addLease. The ticket is the number of times
// the member has been blocked, so any block during the request invalidates it.
// This holds even if the block has since been lifted, because the member's
// messages may have been taken over.
//
// It also determines whether the member is stalled. That's the case if the
// member is behind (relative to the leader's index at the previous heartbeat)
// and has made no progress for a whole lease duration, or if it takes longer
// than span to reach an index that the leader had applied. A stalled member
// couldn't use a lease, so its messages should be taken over.
func (t *termLeases) recordHeartbeat(beat Heartbeat, index uint64, now, span time.Duration) (ticket int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.member(beat.Member, now)
	if !m.heard || beat.Applied > m.heartbeat.Applied || beat.Applied >= m.leaderIndex {
		m.advancedAt = now
	}
	if !m.heard || beat.Applied >= m.target {
		m.target, m.targetSetAt = index, now
	}
	m.leaderIndex = index
	beat.At = now
	beat.Lag = index - min(index, beat.Applied)
	beat.Stalled = now-m.advancedAt >= leaseDuration(span) || now-m.targetSetAt >= span
	m.heartbeat, m.heard = beat, true
	return m.blockCount
}

// denialReason returns the reason the member can't have a lease, or "" if it can.
func (t *termLeases) denialReason(id mail.MemberID, ticket int) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.members[id].denialReason(ticket)
}

func (m *memberLeases) denialReason(ticket int) string {
	switch {
	case m.blocked:
		return "the leader is about to declare this member down or reassign some of its messages"
	case m.blockCount != ticket:
		return "this member's state has changed since the request"
	case m.heartbeat.Stalled:
		return "this member is applying the log too slowly"
	}
	return ""
}

// addLease records a lease and returns "", or returns the reason it must be denied.
func (t *termLeases) addLease(id mail.MemberID, ticket int, now, length time.Duration) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.member(id, now)
	if reason := m.denialReason(ticket); reason != "" {
		return reason
	}
	m.grantedAt = now
	m.until = max(m.until, now+withMargin(length)) // the member started counting earlier
	return ""
}

// recordConfirmation records that a majority has confirmed our leadership. If
// the previous confirmation was more than a lease duration ago, the leader must
// have been paused or partitioned, and nobody could get a lease. In that case
// every member's takeover span restarts from now.
func (t *termLeases) recordConfirmation(now, span time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now-t.lastConfirmed > leaseDuration(span) {
		t.confirmedSince = now
	}
	t.lastConfirmed = now
}

// overdue returns the members in up that aren't blocked, haven't been granted a
// lease for span, and have no unexpired leases. The span is measured from the
// member's last grant, the start of the term, the end of the leader's last
// interruption, or the time the member came up, whichever is latest. To track
// the last of these, overdue also records that the members in down are still
// down.
func (t *termLeases) overdue(up, down []mail.MemberID, now, span time.Duration) []mail.MemberID {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, id := range down {
		t.member(id, now).since = now
	}
	if now-t.lastConfirmed > leaseDuration(span) {
		return nil // we haven't been able to grant leases ourselves
	}
	var ids []mail.MemberID
	for _, id := range up {
		m := t.member(id, now)
		since := max(m.grantedAt, t.began, t.confirmedSince, m.since)
		if !m.blocked && now-since >= span && t.allExpired(m, now) {
			ids = append(ids, id)
		}
	}
	return ids
}

// allExpired reports whether all of a member's leases have expired, including
// any from earlier leaders. Those were requested before this term began and
// last no longer than maxEarlierLease. The caller must hold t.mu.
func (t *termLeases) allExpired(m *memberLeases, now time.Duration) bool {
	return now >= m.until && now >= t.began+withMargin(t.maxEarlierLease)
}

// setBlocked blocks or unblocks new leases for a member, and reports whether
// its existing leases have all expired.
func (t *termLeases) setBlocked(id mail.MemberID, blocked bool, now time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.member(id, now)
	if blocked && !m.blocked {
		m.blockCount++
	}
	m.blocked = blocked
	return t.allExpired(m, now)
}

func (t *termLeases) heartbeats() Heartbeats {
	t.mu.Lock()
	defer t.mu.Unlock()
	all := Heartbeats{}
	for id, m := range t.members {
		if m.heard {
			beat := m.heartbeat
			beat.LastLease = m.grantedAt
			all[id] = beat
		}
	}
	return all
}
