package tables

import (
	"encoding/binary"
	"iter"
	"slices"
	"time"

	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// This file stores the audit trail of the boundary, in which operators look up events, and changes with their
// authors. Each log entry has at most one row. Rows are kept for a year. An unstable network can cause very many events,
// so rows that have only such events are also limited by number.

// BoundaryEvent is something that happened to the boundary, or an object that an administrator has
// changed. It has names instead of IDs, because it is kept for longer than members and databases.
type BoundaryEvent struct {
	// Kind is empty if an administrator has changed the object.
	Kind   BoundaryEventKind `cbor:"1,keyasint,omitempty"`
	Object ops.Object        `cbor:"2,keyasint,omitempty"` // kind of the object, such as "member"
	Name   string            `cbor:"3,keyasint,omitempty"` // name of the object
	Action ops.Op            `cbor:"4,keyasint,omitempty"` // how an administrator has changed it
	From   string            `cbor:"5,keyasint,omitempty"` // value before
	To     string            `cbor:"6,keyasint,omitempty"` // value after
	// Count is the number of messages for BoundaryTakeover, and the number of the resubmit request for
	// BoundaryActivate.
	Count  int    `cbor:"7,keyasint,omitempty"`
	By     string `cbor:"8,keyasint,omitempty"`
	Reason string `cbor:"9,keyasint,omitempty"`
	// Detail explains for BoundaryActivate from which time mail is sent again.
	Detail string `cbor:"10,keyasint,omitempty"`
	// Failover marks an activation that the Active Manager has decided.
	Failover bool `cbor:"11,keyasint,omitempty"`
}

// BoundaryEventKind is what has happened to a boundary.
type BoundaryEventKind string

// The kinds of events. The names are stored and are part of the API: never change them.
const (
	BoundaryLeader        BoundaryEventKind = "leader"         // a member has become the leader
	BoundaryOutage        BoundaryEventKind = "outage"         // the boundary works again after a time without a quorum
	BoundaryVoters        BoundaryEventKind = "voters"         // other members vote
	BoundaryMemberJoined  BoundaryEventKind = "member-joined"  // by the administrator who has created its token
	BoundaryMemberDown    BoundaryEventKind = "member-down"    // a member does not answer
	BoundaryMemberUp      BoundaryEventKind = "member-up"      // a member is in service again
	BoundaryMemberAddress BoundaryEventKind = "member-address" // a member has another cluster address
	BoundaryMemberDrained BoundaryEventKind = "member-drained" // no message needs a member any more
	BoundaryMemberLeft    BoundaryEventKind = "member-left"    // a member was removed, replaced or lost
	BoundaryClientJoined  BoundaryEventKind = "client-joined"  // a client of the API got a certificate
	BoundaryTakeover      BoundaryEventKind = "takeover"       // the queue of a member that is down has other owners
	BoundaryCopyDown      BoundaryEventKind = "copy-down"      // a majority of the members cannot reach a database copy
	BoundaryCopyUp        BoundaryEventKind = "copy-up"
	BoundaryActivate      BoundaryEventKind = "activate" // another copy of a database became the active one
	BoundaryRequest       BoundaryEventKind = "request"  // an administrator sends delivered mail again
	BoundaryToken         BoundaryEventKind = "token"    // an administrator has created a token with which hosts can join
	BoundaryCA            BoundaryEventKind = "ca"       // a step of the rotation of the CA
	BoundaryRecovered     BoundaryEventKind = "recovered"
	BoundaryRestored      BoundaryEventKind = "restored"
	BoundaryRollback      BoundaryEventKind = "rollback" // a majority of the members continued with older disks
)

// frequentKinds are the events that an unreliable network or server can cause again and again.
var frequentKinds = []BoundaryEventKind{
	BoundaryLeader, BoundaryOutage, BoundaryMemberDown, BoundaryMemberUp, BoundaryTakeover, BoundaryCopyDown, BoundaryCopyUp,
}

const (
	// BoundaryEventLife is for how long events are kept.
	BoundaryEventLife = 365 * 24 * time.Hour
	// FrequentEventsMax limits the log entries whose events all have a frequent kind. The oldest
	// ones are deleted first.
	FrequentEventsMax = 10_000
)

// BoundaryEvents are the events that one log entry has caused.
type BoundaryEvents struct {
	Index   uint64          `cbor:"-"` // of the log entry; it is in the key
	At      mail.Time       `cbor:"1,keyasint"`
	By      string          `cbor:"2,keyasint,omitempty"` // administrator who has proposed the entry, if any
	Reason  string          `cbor:"3,keyasint,omitempty"`
	Events  []BoundaryEvent `cbor:"4,keyasint,omitempty"`
	Omitted int             `cbor:"5,keyasint,omitempty"` // changed objects that are not in Events
	// Nonce is a random number that identifies the administrator's command, so that a repeated log entry is
	// recorded only once. It is zero if no administrator has proposed the entry.
	Nonce uint64 `cbor:"6,keyasint,omitempty"`
}

// isFrequent reports whether the row counts against FrequentEventsMax: no administrator has caused it, and all its
// events are of frequentKinds.
func (e *BoundaryEvents) isFrequent() bool {
	isRare := func(event BoundaryEvent) bool { return !slices.Contains(frequentKinds, event.Kind) }
	return e.Nonce == 0 && !slices.ContainsFunc(e.Events, isRare)
}

// BoundaryEvents iterates over the events of log entries after the given index, the newest first.
func (t Tables) BoundaryEvents(after uint64) iter.Seq[BoundaryEvents] {
	return convertRows(t.ScanBack(KeyAfter(Tab(tabEvents).U64(after)), Tab(tabEvents).End()), func(k, b []byte) BoundaryEvents {
		e := BoundaryEvents{Index: LastU64(k)}
		t.Decode(k, b, &e)
		return e
	})
}

// HasExpiredEvents reports whether there are events from before the given time.
func (t Tables) HasExpiredEvents(before mail.Time) bool {
	for e := range Rows[BoundaryEvents](t, Tab(tabEvents)) {
		return e.At < before
	}
	return false
}

// AddEvent adds an event to those of the present entry.
func (t *Tx) AddEvent(e BoundaryEvent) { t.Events = append(t.Events, e) }

// PutBoundaryEvents writes the events of one log entry. Rows of frequent events are numbered in an index,
// so that the row to delete is found without counting them.
func (t *Tx) PutBoundaryEvents(e BoundaryEvents) {
	t.Put(Tab(tabEvents).U64(e.Index), e)
	if !e.isFrequent() {
		return
	}
	number := uint64(0)
	for k := range t.ScanBack(Tab(tabFrequent), Tab(tabFrequent).End()) {
		number = binary.BigEndian.Uint64(k[2:]) + 1
		break
	}
	t.Set(Tab(tabFrequent).U64(number).U64(e.Index), nil)
	if number < FrequentEventsMax {
		return
	}
	oldest, _ := t.NextKeys(Tab(tabFrequent).U64(number-FrequentEventsMax), nil, 1)
	for _, k := range oldest {
		t.Delete(k)
		t.Delete(Tab(tabEvents).U64(LastU64(k))) // it may have expired already
	}
}

// DeleteExpiredEvents deletes the events from before the given time, the oldest first, and of at most
// limit log entries. It returns their number.
func (t *Tx) DeleteExpiredEvents(before mail.Time, limit int) int {
	var old []Key
	for k, b := range t.ScanPrefix(Tab(tabEvents)) {
		var e BoundaryEvents
		t.Decode(k, b, &e)
		if e.At >= before || len(old) == limit {
			break
		}
		old = append(old, slices.Clone(k))
	}
	for _, k := range old {
		t.Delete(k)
	}
	return len(old)
}
