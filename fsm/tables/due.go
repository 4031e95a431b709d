package tables

import (
	"iter"
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// This file reads the delivery queues, which are stored in the TabDue index. Each
// key has the form
//
//	table prefix (2 bytes), primary server (8), lane, NUL, next attempt time (8), message ID
//
// A member can therefore find its next deliveries with one seek per lane, and a
// backlog in one lane doesn't slow down the others.
//
// mail.DSNQueue is a pseudo-destination for messages whose sender is owed a
// success or delay DSN. Those messages can be in other queues at the same time.

// A Lane is the part of a destination's queue that holds one application's mail.
// Lanes take turns, and can be suspended or slowed without touching their mail.
type Lane struct {
	Queue       mail.QueueKey
	Application string // empty for all the mail without one
	IsResent    bool   // for resubmitted mail, which mustn't delay the application's new mail
}

// laneSeparator precedes a lane's other fields in a key. It sorts just after the
// NUL that follows a bare queue, so a queue's lanes are adjacent.
const laneSeparator = "\x01"

// Lane appends a NUL-terminated lane.
func (k Key) Lane(l Lane) Key {
	k = k.Text(string(l.Queue))
	if l.Application != "" || l.IsResent {
		k = k.Text(laneSeparator).Text(l.Application)
	}
	if l.IsResent {
		k = k.Text(laneSeparator)
	}
	return k.Byte(0)
}

// LaneIn returns m's lane in the given queue.
func (m *Message) LaneIn(queue mail.QueueKey) Lane {
	return LaneOf(queue, m.Trace.Application, m.Request != 0)
}

// LaneOf returns the lane for an application's mail in the given queue. The queues
// that notify senders or restore mailboxes have just one, so that suspending an
// application doesn't stop them.
func LaneOf(queue mail.QueueKey, application string, isResubmission bool) Lane {
	if queue == mail.FailQueue || queue == mail.DSNQueue || queue.Kind() == mail.QueueResubmit {
		return Lane{Queue: queue}
	}
	return Lane{Queue: queue, Application: application, IsResent: isResubmission && queue.Kind() == mail.QueueRelay}
}

// QueueEntry is a message's entry in a delivery queue.
type QueueEntry struct {
	ID   mail.ID
	Next mail.Time // time of the next attempt
}

// QueuedDestinations returns, in sorted order, the destinations for which primary has
// queued mail.
func (t Tables) QueuedDestinations(primary mail.MemberID) (all []mail.QueueKey) {
	for _, l := range t.QueuedLanes(primary) {
		all = append(all, l.Queue)
	}
	return slices.Compact(all)
}

// QueuedLanes returns the lanes in which primary has queued mail, in key order.
// It takes one seek per lane, regardless of queue length.
func (t Tables) QueuedLanes(primary mail.MemberID) []Lane {
	base := Tab(TabDue).Member(primary)
	return t.lanesBetween(base, base.End())
}

// LanesOf is like QueuedLanes, but for one destination.
func (t Tables) LanesOf(primary mail.MemberID, destination mail.QueueKey) []Lane {
	return t.lanesBetween(queueRange(primary, destination))
}

func (t Tables) lanesBetween(low, high Key) (all []Lane) {
	for k := t.FirstKey(low, high); k != nil; k = t.FirstKey(low, high) {
		primary, lane, _ := SplitDueKey(k)
		all = append(all, lane)
		low = Tab(TabDue).Member(primary).Lane(lane).End()
	}
	return all
}

// queueRange returns the range of keys that covers all lanes of a destination.
func queueRange(primary mail.MemberID, destination mail.QueueKey) (low, high Key) {
	base := Tab(TabDue).Member(primary).Text(string(destination))
	return slices.Clone(base).Byte(0), base.Text(laneSeparator).End()
}

// SplitDueKey parses a TabDue key.
func SplitDueKey(k Key) (primary mail.MemberID, lane Lane, next mail.Time) {
	const laneOffset = 2 + 8
	timeOffset := len(k) - len(mail.ID{}) - 8 // preceded by the lane's NUL terminator
	queue, rest, _ := strings.Cut(string(k[laneOffset:timeOffset-1]), laneSeparator)
	lane.Queue = mail.QueueKey(queue)
	lane.Application, lane.IsResent = strings.CutSuffix(rest, laneSeparator)
	return mail.MemberID(LastU64(k[:laneOffset])), lane, timeAt(k, timeOffset)
}

// HasQueueEntry reports whether an entry returned by LaneEntries is still
// queued for the same attempt.
func (t Tables) HasQueueEntry(primary mail.MemberID, lane Lane, w QueueEntry) bool {
	return t.Has(Tab(TabDue).Member(primary).Lane(lane).Time(w.Next).ID(w.ID))
}

// QueueEntries iterates over primary's queue for a destination, one lane after
// another. It includes attempts that aren't due yet.
func (t Tables) QueueEntries(primary mail.MemberID, destination mail.QueueKey) iter.Seq[QueueEntry] {
	return convertRows(t.Scan(queueRange(primary, destination)), parseQueueEntry)
}

// LaneEntries iterates over one of primary's lanes in order of next attempt,
// starting at the given time. Each attempt deletes a key, and deleted keys linger
// in storage as tombstones, so starting later avoids scanning past them.
func (t Tables) LaneEntries(primary mail.MemberID, lane Lane, from mail.Time) iter.Seq[QueueEntry] {
	base := Tab(TabDue).Member(primary).Lane(lane)
	return convertRows(t.Scan(slices.Clone(base).Time(from), base.End()), parseQueueEntry)
}

func parseQueueEntry(k, _ []byte) QueueEntry {
	return QueueEntry{ID: LastID(k), Next: timeAt(k, len(k)-len(mail.ID{})-8)}
}
