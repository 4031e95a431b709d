package tables

import (
	"iter"
	"slices"

	"mailraft/internal/mail"
)

// This file reads the delivery queues, which are stored in the TabDue index. A
// destination is a mailbox database or a server that we relay to, and each key
// has the form
//
//	table prefix (2 bytes), primary server (8), destination, NUL, next attempt time (8), message ID
//
// A member can therefore find its next deliveries with one seek per
// destination, and a backlog for one destination doesn't slow down the others.
//
// mail.DSNQueue is a pseudo-destination for messages whose sender is owed a
// success or delay DSN. Those messages can be in other queues at the same time.

// QueueEntry is a message's entry in a delivery queue.
type QueueEntry struct {
	ID   mail.ID
	Next mail.Time // time of the next attempt
}

// QueuedDestinations returns, in sorted order, the destinations for which primary has
// queued mail. It takes one seek per destination, regardless of queue length.
func (t Tables) QueuedDestinations(primary mail.MemberID) (all []mail.QueueKey) {
	base := Tab(TabDue).Member(primary)
	k := t.FirstKey(base, base.End())
	for k != nil {
		_, queue, _ := SplitDueKey(k)
		all = append(all, queue)
		// Seek to the first key past this destination. Clone base because
		// Queue, like append, may reuse its array.
		k = t.FirstKey(slices.Clone(base).Queue(queue).End(), base.End())
	}
	return all
}

// SplitDueKey parses a TabDue key.
func SplitDueKey(k Key) (primary mail.MemberID, destination mail.QueueKey, next mail.Time) {
	const queueOffset = 2 + 8
	timeOffset := len(k) - len(mail.ID{}) - 8 // preceded by the destination's NUL terminator
	return mail.MemberID(LastU64(k[:queueOffset])), mail.QueueKey(k[queueOffset : timeOffset-1]), timeAt(k, timeOffset)
}

// HasQueueEntry reports whether an entry returned by QueueEntries is still
// queued for the same attempt.
func (t Tables) HasQueueEntry(primary mail.MemberID, destination mail.QueueKey, w QueueEntry) bool {
	return t.Has(Tab(TabDue).Member(primary).Queue(destination).Time(w.Next).ID(w.ID))
}

// QueueEntries iterates over primary's queue for a destination, ordered by next attempt
// time. It includes attempts that aren't due yet.
func (t Tables) QueueEntries(primary mail.MemberID, destination mail.QueueKey) iter.Seq[QueueEntry] {
	return t.QueueEntriesFrom(primary, destination, 0)
}

// QueueEntriesFrom is like QueueEntries, but starts at the given time. Each
// attempt deletes a key, and deleted keys linger in storage as tombstones, so
// starting later avoids scanning past them.
func (t Tables) QueueEntriesFrom(primary mail.MemberID, destination mail.QueueKey, from mail.Time) iter.Seq[QueueEntry] {
	base := Tab(TabDue).Member(primary).Queue(destination)
	return convertRows(t.Scan(slices.Clone(base).Time(from), base.End()), func(k, _ []byte) QueueEntry {
		return QueueEntry{ID: LastID(k), Next: timeAt(k, len(base))}
	})
}
