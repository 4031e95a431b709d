package tables

import (
	"encoding/binary"
	"iter"
	"slices"
	"time"

	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// This file stores the cluster's audit log, which records what happened and who
// changed what.
//
// Each Raft log entry adds at most one row (BoundaryEvents), and rows are kept
// for a year. A flapping network can generate a flood of events, so the number
// of rows containing only such events is also capped.

// BoundaryEvent is a cluster event or an administrator's change to an object.
// It refers to members and databases by name instead of ID because it can
// outlive them.
type BoundaryEvent struct {
	// Kind is empty for an administrator's change to an object.
	Kind   BoundaryEventKind `cbor:"1,keyasint,omitempty"`
	Object ops.Object        `cbor:"2,keyasint,omitempty"` // object type, such as "member"
	Name   string            `cbor:"3,keyasint,omitempty"` // object name
	Action ops.Op            `cbor:"4,keyasint,omitempty"` // the administrator's operation
	From   string            `cbor:"5,keyasint,omitempty"` // old value, if any
	To     string            `cbor:"6,keyasint,omitempty"` // new value, or a description that depends on Kind
	// Count is a number whose meaning depends on Kind:
	//
	//   - BoundaryTakeover: how many messages were reassigned
	//   - BoundaryActivate: the ID of the resubmit request
	//   - BoundaryOutage: the duration in seconds
	Count int `cbor:"7,keyasint,omitempty"`
	// By and Reason say who caused this event and why. If empty, they default
	// to the row's (BoundaryEvents.By and Reason). For example, a member's join
	// sets By here to credit whoever created its token.
	By     string `cbor:"8,keyasint,omitempty"`
	Reason string `cbor:"9,keyasint,omitempty"`
	// Detail is set for a BoundaryActivate event. It explains how far back mail
	// is being resubmitted, and why.
	Detail string `cbor:"10,keyasint,omitempty"`
	// Failover is set for a BoundaryActivate event if the activation was automatic.
	Failover bool `cbor:"11,keyasint,omitempty"`
}

// BoundaryEventKind identifies the type of a cluster event.
type BoundaryEventKind string

// Cluster event kinds. These values are stored and exposed in the API, so they
// must never change.
const (
	BoundaryLeader        BoundaryEventKind = "leader"         // a member became the leader
	BoundaryOutage        BoundaryEventKind = "outage"         // the cluster regained its quorum after an outage
	BoundaryVoters        BoundaryEventKind = "voters"         // the set of voters changed
	BoundaryMemberJoined  BoundaryEventKind = "member-joined"  // attributed to the administrator who created the token
	BoundaryMemberDown    BoundaryEventKind = "member-down"    // a member stopped responding
	BoundaryMemberUp      BoundaryEventKind = "member-up"      // a member is back in service
	BoundaryMemberAddress BoundaryEventKind = "member-address" // a member's cluster address changed
	BoundaryMemberDrained BoundaryEventKind = "member-drained" // no message depends on the member any more
	BoundaryMemberLeft    BoundaryEventKind = "member-left"    // a member was removed, replaced or lost
	BoundaryClientJoined  BoundaryEventKind = "client-joined"  // an API client was issued a certificate
	BoundaryTakeover      BoundaryEventKind = "takeover"       // a failed member's messages were reassigned
	BoundaryCopyDown      BoundaryEventKind = "copy-down"      // a majority of the members can't reach a database copy
	BoundaryCopyUp        BoundaryEventKind = "copy-up"
	BoundaryActivate      BoundaryEventKind = "activate" // a different database copy became active
	BoundaryRequest       BoundaryEventKind = "request"  // an administrator created a resubmit request
	BoundaryToken         BoundaryEventKind = "token"    // an administrator created a join token
	BoundaryCA            BoundaryEventKind = "ca"       // a CA rotation step
	// BoundaryRecovered means that the cluster was rebuilt from one surviving
	// member after the others were lost.
	BoundaryRecovered BoundaryEventKind = "recovered"
	// BoundaryRestored means that the cluster was restored from a backup.
	BoundaryRestored BoundaryEventKind = "restored"
	BoundaryRollback BoundaryEventKind = "rollback" // a majority of the members was rolled back to older disks
)

// frequentKinds are the events that a flapping network or server can generate
// repeatedly.
var frequentKinds = []BoundaryEventKind{
	BoundaryLeader, BoundaryOutage, BoundaryMemberDown, BoundaryMemberUp, BoundaryTakeover, BoundaryCopyDown, BoundaryCopyUp,
}

const (
	// BoundaryEventRetention is how long events are kept.
	BoundaryEventRetention = 365 * 24 * time.Hour
	// MaxFrequentEvents is the maximum number of rows that contain only
	// frequent events, such as leader changes. The oldest are deleted first.
	MaxFrequentEvents = 10_000
)

// BoundaryEvents is a row of the audit log. It holds the events caused by one
// Raft log entry.
type BoundaryEvents struct {
	Index uint64    `cbor:"-"` // log index, stored in the key
	At    mail.Time `cbor:"1,keyasint"`
	// By and Reason are the administrator who proposed the entry, if any, and
	// the reason they gave. They apply to every event that doesn't set its own.
	By      string          `cbor:"2,keyasint,omitempty"`
	Reason  string          `cbor:"3,keyasint,omitempty"`
	Events  []BoundaryEvent `cbor:"4,keyasint,omitempty"`
	Omitted int             `cbor:"5,keyasint,omitempty"` // changes left out of Events to limit the entry's size
	// Nonce is a random ID for the administrator's command, so that a retried
	// entry is only recorded once. It's zero if the entry didn't come from an
	// administrator.
	Nonce uint64 `cbor:"6,keyasint,omitempty"`
}

// countsTowardLimit reports whether the row counts toward MaxFrequentEvents. It
// does if all its events are of frequentKinds. Rows caused by an administrator,
// which have a Nonce, never count.
func (e *BoundaryEvents) countsTowardLimit() bool {
	isRare := func(event BoundaryEvent) bool { return !slices.Contains(frequentKinds, event.Kind) }
	return e.Nonce == 0 && !slices.ContainsFunc(e.Events, isRare)
}

// BoundaryEvents iterates over the rows with a log index greater than after,
// newest first.
func (t Tables) BoundaryEvents(after uint64) iter.Seq[BoundaryEvents] {
	return convertRows(t.ScanBack(KeyAfter(Tab(tabEvents).U64(after)), Tab(tabEvents).End()), func(k, b []byte) BoundaryEvents {
		e := BoundaryEvents{Index: LastU64(k)}
		t.Decode(k, b, &e)
		return e
	})
}

// HasExpiredEvents reports whether any events are older than before. Rows are
// in time order, so it only reads the first.
func (t Tables) HasExpiredEvents(before mail.Time) bool {
	for e := range Rows[BoundaryEvents](t, Tab(tabEvents)) {
		return e.At < before
	}
	return false
}

// AddEvent records an event for the entry being applied. Package fsm then
// writes all of the entry's events as one row.
func (t *Tx) AddEvent(e BoundaryEvent) { t.Events = append(t.Events, e) }

// PutBoundaryEvents writes the events for one log entry, evicting the oldest
// row of frequent events if there are more than MaxFrequentEvents.
//
// To avoid counting those rows, we give each one a sequence number in the
// tabFrequent index, whose keys are (sequence number, log index). Adding number
// n evicts number n-MaxFrequentEvents.
func (t *Tx) PutBoundaryEvents(e BoundaryEvents) {
	t.Put(Tab(tabEvents).U64(e.Index), e)
	if !e.countsTowardLimit() {
		return
	}
	// Continue from the last key's sequence number, which follows the two-byte
	// table prefix.
	number := uint64(0)
	for k := range t.ScanBack(Tab(tabFrequent), Tab(tabFrequent).End()) {
		number = binary.BigEndian.Uint64(k[2:]) + 1
		break
	}
	t.Set(Tab(tabFrequent).U64(number).U64(e.Index), nil)
	if number < MaxFrequentEvents {
		return
	}
	// Find the one key that starts with the sequence number to evict.
	oldest, _ := t.NextKeys(Tab(tabFrequent).U64(number-MaxFrequentEvents), nil /* after */, 1 /* rows */)
	for _, k := range oldest {
		t.Delete(k)
		t.Delete(Tab(tabEvents).U64(LastU64(k))) // the row may already have expired
	}
}

// DeleteExpiredEvents deletes up to limit rows that are older than before,
// oldest first. It returns the number deleted. Their tabFrequent keys remain
// until PutBoundaryEvents evicts them.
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
