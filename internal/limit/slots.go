package limit

import (
	"cmp"
	"container/list"
	"fmt"
	"net/netip"
	"sync"
	"time"

	"mailraft/internal/mail"
)

// Slots limits the number of concurrent connections to a resource, such as an
// SMTP server. Each connection holds one [Slot]. It is safe for concurrent use.
//
// With a simple limit, an attacker could lock everyone else out by holding idle
// connections open. Slots defends against this in two ways:
//
//   - Some slots are reserved for known clients, such as our own users. All
//     other clients are untrusted.
//   - When no slot is free, a new connection evicts the one that has wasted the
//     most time by sitting idle or sending slowly (see Slot.wastedTime). A
//     connection that is waiting for our reply is never evicted, since its
//     client would have to resend the request.
type Slots struct {
	max, reserved int

	mu               sync.Mutex
	untrusted, known list.List // of *Slot, in order of arrival
	networks         map[netip.Prefix]*networkUsage
	shortage         Shortage
}

// networkUsage counts the slots held by one client network.
type networkUsage struct {
	prefix netip.Prefix
	slots  int
}

// Slot is one connection's share of a [Slots] limit. The holder reports the
// connection's activity through its methods, which determines whether it can be
// evicted. A new Slot is idle. All methods are no-ops on a nil Slot.
type Slot struct {
	pool    *Slots
	isKnown bool
	element *list.Element // in pool.untrusted or pool.known; nil once evicted or released
	state   state
	revoke  func()        // closes the connection
	network *networkUsage // set by SetNetwork; nil for a known client
	// lastProgress is the point from which wasted time is measured. It starts
	// as the connection time, and only RecordProgress and RecordInput move it
	// forward. Changing state doesn't, so a client can't stay fresh by sending
	// useless requests.
	lastProgress time.Time
}

type state int

const (
	idle      state = iota // waiting for the client's next request
	receiving              // partway through reading a request
	serving                // the client is waiting for our reply
)

const (
	// normalSpeed is the transfer rate, in bytes per second, that a client must
	// sustain to avoid accumulating wasted time.
	normalSpeed = 64 << 10
	// busyNetworkSlots scales the wasted time of a connection that is partway
	// through a request. If its network holds this many slots, the time counts
	// in full, as it does for an idle connection.
	busyNetworkSlots = 10
	// protected is the wastedTime of a slot that can't be evicted.
	protected time.Duration = -1
)

// wastedTime returns the slot's eviction score, or protected if it can't be
// evicted. The score is the time since lastProgress, weighted by the state:
//
//   - For an idle connection, the time counts in full.
//   - For a receiving connection, it's multiplied by the number of slots that
//     the client's network holds, divided by busyNetworkSlots. This spares the
//     occasional slow client, which would have to resend its request, without
//     letting a few networks fill every slot with slow requests.
//   - A receiving connection is protected if it's the only one from its
//     network, or if it has no network, as is the case for known clients.
//   - A connection that is being served is protected.
func (sl *Slot) wastedTime(now time.Time) time.Duration {
	wasted := now.Sub(sl.lastProgress)
	switch {
	case sl.state == idle:
		return wasted
	case sl.state == receiving && sl.network != nil && sl.network.slots > 1:
		return wasted * time.Duration(sl.network.slots) / busyNetworkSlots
	}
	return protected
}

// Shortage describes the most recent period during which new connections found
// no free slot. Since and Last are the first and latest times that happened.
type Shortage struct {
	Since, Last time.Time
	Evicted     int // idle or slow connections evicted to admit new ones
	Rejected    int // new connections turned away because nothing could be evicted
}

// String describes the shortage for administrators, or returns "" if there is none.
func (s Shortage) String() string {
	if s.Last.IsZero() {
		return ""
	}
	return fmt.Sprintf("since %s, %d idle or slow connections have been evicted and %d new connections refused",
		mail.At(s.Since), s.Evicted, s.Rejected)
}

// shortageExpiry is how long new connections must keep finding free slots
// before a shortage is considered over.
const shortageExpiry = 10 * time.Minute

// NewSlots returns a limit of total concurrent connections, of which reserved
// are set aside for known clients.
func NewSlots(total, reserved int) *Slots {
	return &Slots{max: total, reserved: reserved, networks: map[netip.Prefix]*networkUsage{}}
}

func (sl *Slot) list() *list.List {
	if sl.isKnown {
		return &sl.pool.known
	}
	return &sl.pool.untrusted
}

// Acquire returns a slot for a new connection, evicting another connection if
// necessary. It returns nil if no slot is free and none can be evicted. known
// specifies whether the client may use reserved slots.
//
// revoke is called if the new connection is later evicted. It must close the
// connection without blocking.
func (s *Slots) Acquire(known bool, revoke func()) *Slot {
	slot, revokeEvicted := s.acquire(known, revoke)
	if revokeEvicted != nil {
		revokeEvicted()
	}
	return slot
}

// acquire is the part of Acquire that runs with the lock held. If it evicts a
// connection, it also returns that connection's revoke function, to be called
// after unlocking.
func (s *Slots) acquire(known bool, revoke func()) (slot *Slot, revokeEvicted func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	slot = &Slot{pool: s, isKnown: known, revoke: revoke, lastProgress: time.Now()}
	untrustedSlots, knownSlots := &s.untrusted, &s.known
	switch {
	case !known && untrustedSlots.Len() >= s.max-s.reserved:
		revokeEvicted = s.evictSlowest(untrustedSlots)
	case untrustedSlots.Len()+knownSlots.Len() >= s.max:
		// Every slot is taken. Untrusted clients never exceed their share, but
		// known ones may, so evict a known client if possible, even to admit an
		// untrusted one.
		revokeEvicted = s.evictSlowest(knownSlots, untrustedSlots)
	default:
		slot.element = slot.list().PushBack(slot)
		return slot, nil
	}
	if revokeEvicted == nil {
		return nil, nil
	}
	slot.element = slot.list().PushBack(slot)
	return slot, revokeEvicted
}

// evictSlowest frees the slot with the most wasted time in the first list that
// has an evictable one, and records the shortage. It returns the slot's revoke
// function, or nil if nothing can be evicted. s.mu must be held.
func (s *Slots) evictSlowest(lists ...*list.List) (revokeEvicted func()) {
	now := time.Now()
	if now.Sub(s.shortage.Last) > shortageExpiry {
		s.shortage = Shortage{Since: now}
	}
	s.shortage.Last = now
	for _, l := range lists {
		if slowest := findSlowest(l, now); slowest != nil {
			slowest.remove()
			s.shortage.Evicted++
			return slowest.revoke
		}
	}
	s.shortage.Rejected++
	return nil
}

// findSlowest returns the slot in l with the most wasted time, or nil if none
// can be evicted.
func findSlowest(l *list.List, now time.Time) (slowest *Slot) {
	most := protected
	for e := l.Front(); e != nil; e = e.Next() {
		slot := e.Value.(*Slot)
		if wasted := slot.wastedTime(now); wasted > most {
			slowest, most = slot, wasted
		}
	}
	return slowest
}

// Close revokes all slots, including protected ones. Later calls to Acquire return nil.
func (s *Slots) Close() {
	s.mu.Lock()
	s.max, s.reserved = 0, 0
	var revoked []func()
	for _, l := range []*list.List{&s.untrusted, &s.known} {
		for l.Len() > 0 {
			slot := l.Front().Value.(*Slot)
			slot.remove()
			revoked = append(revoked, slot.revoke)
		}
	}
	s.mu.Unlock()
	for _, revoke := range revoked {
		revoke()
	}
}

// Len returns the number of slots in use.
func (s *Slots) Len() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.untrusted.Len() + s.known.Len()
}

// Shortage returns the current shortage, or the zero value if there is none.
func (s *Slots) Shortage() Shortage {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.shortage.Last) > shortageExpiry {
		return Shortage{}
	}
	return s.shortage
}

// SetServing marks the connection as being served, which protects it from
// eviction, or as idle if isServing is false.
func (sl *Slot) SetServing(isServing bool) {
	if isServing {
		sl.setState(serving)
	} else {
		sl.setState(idle)
	}
}

// SetReceiving marks the connection as waiting for the rest of a request. In
// this state, it can only be evicted if its network has other connections.
func (sl *Slot) SetReceiving() { sl.setState(receiving) }

func (sl *Slot) setState(newState state) {
	sl.update(func() { sl.state = newState })
}

// update calls change with the pool's lock held. It does nothing if sl is nil.
func (sl *Slot) update(change func()) {
	if sl == nil {
		return
	}
	sl.pool.mu.Lock()
	defer sl.pool.mu.Unlock()
	change()
}

// SetNetwork records the network that the client is connecting from, so that
// slow requests are evicted sooner if their network holds many slots. Only the
// first valid prefix is used. Don't call it for a known client, which would
// lose its protection while receiving.
func (sl *Slot) SetNetwork(prefix netip.Prefix) {
	sl.update(func() {
		if !prefix.IsValid() || sl.element == nil || sl.network != nil {
			return
		}
		sl.network = cmp.Or(sl.pool.networks[prefix], &networkUsage{prefix: prefix})
		sl.network.slots++
		sl.pool.networks[prefix] = sl.network
	})
}

// RecordProgress records that a request succeeded, resetting the connection's
// wasted time.
func (sl *Slot) RecordProgress() {
	sl.update(func() { sl.lastProgress = time.Now() })
}

// RecordInput records the arrival of part of a request. It reduces the
// connection's wasted time by the time those bytes would take at normalSpeed,
// but not below zero.
func (sl *Slot) RecordInput(bytes int) {
	sl.update(func() {
		sl.lastProgress = sl.lastProgress.Add(time.Duration(bytes) * time.Second / normalSpeed)
		if now := time.Now(); sl.lastProgress.After(now) {
			sl.lastProgress = now
		}
	})
}

// IsKnown reports whether the slot belongs to a known client.
func (sl *Slot) IsKnown() bool { return sl != nil && sl.isKnown }

// SetKnown promotes an untrusted client to a known one, for example after it
// has authenticated. The slot no longer counts toward its network.
func (sl *Slot) SetKnown() {
	sl.update(func() {
		if sl.element != nil && !sl.isKnown {
			sl.remove()
			sl.isKnown = true
			sl.element = sl.list().PushBack(sl)
		}
	})
}

// Release frees the slot. It's safe to call more than once.
func (sl *Slot) Release() { sl.update(sl.remove) }

// remove unlinks the slot from its list and its network. The pool's lock must be held.
func (sl *Slot) remove() {
	if sl.element == nil {
		return
	}
	sl.list().Remove(sl.element)
	sl.element = nil
	if n := sl.network; n != nil {
		n.slots--
		if n.slots == 0 {
			delete(sl.pool.networks, n.prefix)
		}
		sl.network = nil
	}
}
