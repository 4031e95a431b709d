package cluster

import (
	"sync"
	"time"

	"mailraft/internal/mail"
)

// This file is the leader's record of the leases that it has granted. A lease permits a member to
// deliver mail for a few seconds. The leader needs the record for two questions: which member has
// had no lease for so long (the "span") that other members should take over its messages, and
// when that member has certainly stopped delivering, so that no message is delivered twice.

// withMargin returns how long the leader waits for the end of a lease. The clocks of two
// members may differ in speed by a tenth.
func withMargin(lease time.Duration) time.Duration { return lease + lease/10 }

// Heartbeats has the last heartbeat of each member that has sent one in this term.
type Heartbeats map[mail.MemberID]Heartbeat

// termLeases records the leases that this leader has granted in its term. It reads no
// clock; callers pass the leader's boot time as now.
type termLeases struct {
	began time.Duration // boot time at the beginning of the term
	// earlierLeaseMax is the longest time after began for which leases of earlier leaders may be
	// valid. It is set before the term is open.
	earlierLeaseMax time.Duration

	mu             sync.Mutex
	lastConfirmed  time.Duration // when a majority last confirmed this leader
	confirmedSince time.Duration // beginning of the time in which it was confirmed without a long pause
	members        map[mail.MemberID]*memberLeases
}

// memberLeases has the last heartbeat and the leases of one member.
type memberLeases struct {
	heartbeat Heartbeat
	heard     bool          // heartbeat is set
	since     time.Duration // when the member was first seen in this term, or last seen down
	granted   time.Duration // the member got its last lease at this boot time; 0 if it got none
	until     time.Duration // when all leases of this term have ended
	blocked   bool          // it gets no leases
	blocks    int           // how often it was blocked; see recordHeartbeat

	// These fields detect a stalled member.
	advancedAt  time.Duration // when the member's applied index last grew or was up to date
	leaderIndex uint64        // the leader's applied index at the previous heartbeat
	target      uint64        // an applied index of the leader that the member must reach within the span
	targetSetAt time.Duration
}

func newTermLeases(began time.Duration, members []mail.MemberID) *termLeases {
	t := &termLeases{
		began:           began,
		earlierLeaseMax: LeaseMax,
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

// recordHeartbeat records a heartbeat that arrived at now, when the leader had applied index. It
// returns a ticket for addLease, which is the number of times that the member was blocked. If the
// member is blocked while its request is in progress, the ticket no longer matches. So the request
// is refused even if the block has ended meanwhile, because messages may have been taken over.
//
// A member is stalled if its applied index has not grown for the length of a lease,
// although the leader was ahead at the previous heartbeat. It is also stalled if it needs
// longer than the takeover span to reach an index of the leader. It could not use a lease,
// so another member should take over its messages.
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
	beat.Stalled = now-m.advancedAt >= leaseTime(span) || now-m.targetSetAt >= span
	m.heartbeat, m.heard = beat, true
	return m.blocks
}

// refusal returns why a member gets no lease, or "".
func (t *termLeases) refusal(id mail.MemberID, ticket int) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.members[id].refusal(ticket)
}

func (m *memberLeases) refusal(ticket int) string {
	switch {
	case m.blocked:
		return "the leader is about to declare this member down or reassign some of its messages"
	case m.blocks != ticket:
		return "this member's state has changed since the request"
	case m.heartbeat.Stalled:
		return "this member is applying the log too slowly"
	}
	return ""
}

// addLease records a lease. If the member must not get one, it returns the reason.
func (t *termLeases) addLease(id mail.MemberID, ticket int, now, length time.Duration) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.member(id, now)
	if why := m.refusal(ticket); why != "" {
		return why
	}
	m.granted = now
	m.until = max(m.until, now+withMargin(length)) // the member counts from an earlier time
	return ""
}

// noteConfirmation records that a majority has confirmed this leader. If the previous
// confirmation is older than a lease, the leader itself was paused or cut off, and no member
// could get a lease. Then findOverdue counts the span from now.
func (t *termLeases) noteConfirmation(now, span time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now-t.lastConfirmed > leaseTime(span) {
		t.confirmedSince = now
	}
	t.lastConfirmed = now
}

// findOverdue returns the members of up that got no lease for span. The time counts from
// the latest of: the last lease, the beginning of the term, the end of the leader's last
// pause, and the time when the member came up.
func (t *termLeases) findOverdue(up, down []mail.MemberID, now, span time.Duration) []mail.MemberID {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, id := range down {
		t.member(id, now).since = now
	}
	if now-t.lastConfirmed > leaseTime(span) {
		return nil // the leader itself could not grant leases
	}
	var ids []mail.MemberID
	for _, id := range up {
		m := t.member(id, now)
		since := max(m.granted, t.began, t.confirmedSince, m.since)
		if !m.blocked && now-since >= span && t.haveEnded(m, now) {
			ids = append(ids, id)
		}
	}
	return ids
}

// haveEnded reports whether all leases of a member have ended, including those of earlier
// leaders. Earlier leaders granted them for requests that were sent before this term began,
// and for at most earlierLeaseMax.
func (t *termLeases) haveEnded(m *memberLeases, now time.Duration) bool {
	return now >= m.until && now >= t.began+withMargin(t.earlierLeaseMax)
}

// setBlocked blocks or allows leases for a member. It returns whether its leases have
// ended.
func (t *termLeases) setBlocked(id mail.MemberID, blocked bool, now time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.member(id, now)
	if blocked && !m.blocked {
		m.blocks++
	}
	m.blocked = blocked
	return t.haveEnded(m, now)
}

func (t *termLeases) heartbeats() Heartbeats {
	t.mu.Lock()
	defer t.mu.Unlock()
	all := Heartbeats{}
	for id, m := range t.members {
		if m.heard {
			beat := m.heartbeat
			beat.LastLease = m.granted
			all[id] = beat
		}
	}
	return all
}
