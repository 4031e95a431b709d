package cluster

import (
	"sync"
	"time"

	"mailraft/internal/mail"
)

// This file tracks the leases that the leader has granted. The leader uses
// these records to decide two things:
//
//   - Whether a member has gone without a lease for so long that its messages
//     should be reassigned. This limit is the takeover span, passed as span.
//   - Whether the member has definitely stopped delivering, so that reassigning
//     its messages won't cause duplicates.

// withMargin returns how long the leader must wait to be sure that a lease has
// expired, allowing for clock rates that differ by up to 10%.
func withMargin(lease time.Duration) time.Duration { return lease + lease/10 }

// Heartbeats holds the most recent heartbeat from each member that has sent one
// in the current term.
type Heartbeats map[mail.MemberID]Heartbeat

// termLeases tracks the leases granted during one leader term. It never reads a
// clock. Callers pass the leader's boot time as now, and all recorded times use
// that scale.
type termLeases struct {
	began time.Duration // start of the term
	// maxEarlierLease is how long after began a lease from an earlier leader
	// could still be valid. It starts at MaxLease, and is lowered if the
	// replicated state shows that leases were shorter. That happens before the
	// leader serves any requests, so it needs no lock.
	maxEarlierLease time.Duration

	mu             sync.Mutex
	lastConfirmed  time.Duration // when a majority last confirmed our leadership
	confirmedSince time.Duration // since when confirmations have succeeded without a long gap
	members        map[mail.MemberID]*memberLeases
}

// memberLeases holds one member's latest heartbeat and lease state.
type memberLeases struct {
	heartbeat   Heartbeat
	heard       bool          // the member has sent a heartbeat in this term
	spanResetAt time.Duration // when the member was first seen in this term, or last seen down
	grantedAt   time.Duration // time of the last grant; 0 if none
	expiresAt   time.Duration // when every lease granted in this term will have expired
	blocked     bool          // new leases are withheld so that its messages can be reassigned; see Node.BlockLeases
	blockCount  int           // number of times blocked in this term

	// Stall detection; see recordHeartbeat.
	advancedAt      time.Duration // when the member last made progress or was caught up
	prevLeaderIndex uint64        // leader's applied index at the previous heartbeat
	target          uint64        // index that the member must reach within a takeover span of targetSetAt
	targetSetAt     time.Duration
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

// member returns id's record, creating it if necessary. Once t is shared, the
// caller must hold t.mu.
func (t *termLeases) member(id mail.MemberID, now time.Duration) *memberLeases {
	m := t.members[id]
	if m == nil {
		m = &memberLeases{spanResetAt: now}
		t.members[id] = m
	}
	return m
}

// recordHeartbeat records a heartbeat that arrived at now, when the leader's
// applied index was index.
//
// It returns a ticket to pass to addLease. The ticket is the member's
// blockCount, so it no longer matches if the member is blocked while the
// request is being handled. The lease is then denied even if the block has been
// lifted, because the member's messages may have been taken over.
//
// It also determines whether the member is stalled. A stalled member is too far
// behind in the log to use a lease, so its messages should be taken over. There
// are two ways to stall:
//
//   - Stuck: the member has entries to apply, but has applied none for a whole
//     lease duration.
//   - Too slow: the member is making progress, but takes longer than span to
//     reach an index that the leader had applied.
func (t *termLeases) recordHeartbeat(beat Heartbeat, index uint64, now, span time.Duration) (ticket int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.member(beat.Member, now)
	// A member counts as caught up if it has reached the index that the leader
	// had at its previous heartbeat.
	if !m.heard || beat.Applied > m.heartbeat.Applied || beat.Applied >= m.prevLeaderIndex {
		m.advancedAt = now
	}
	if !m.heard || beat.Applied >= m.target {
		m.target, m.targetSetAt = index, now
	}
	m.prevLeaderIndex = index
	beat.At = now
	beat.Lag = index - min(index, beat.Applied)
	beat.Stalled = now-m.advancedAt >= leaseDuration(span) || now-m.targetSetAt >= span
	beat.Restarts = m.heartbeat.Restarts
	if m.heard && beat.Starts != m.heartbeat.Starts {
		beat.Restarts = [2]time.Duration{beat.Restarts[1], now}
	}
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
	// The member counts from when it sent the request, so its lease expires first.
	m.expiresAt = max(m.expiresAt, now+withMargin(length))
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

// overdue returns the members that should be declared down. up and down list
// the members by their current status in the replicated state.
//
// A member in up is overdue if it isn't blocked, hasn't been granted a lease
// for span, and has no unexpired leases. The span is measured from the latest
// of:
//
//   - the member's last grant
//   - the start of the term
//   - the end of the last period in which the leader couldn't grant leases
//   - the last call that listed the member in down
func (t *termLeases) overdue(up, down []mail.MemberID, now, span time.Duration) []mail.MemberID {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, id := range down {
		t.member(id, now).spanResetAt = now
	}
	if now-t.lastConfirmed > leaseDuration(span) {
		return nil // we haven't been able to grant leases ourselves
	}
	var ids []mail.MemberID
	for _, id := range up {
		m := t.member(id, now)
		since := max(m.grantedAt, t.began, t.confirmedSince, m.spanResetAt)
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
	return now >= m.expiresAt && now >= t.began+withMargin(t.maxEarlierLease)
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
