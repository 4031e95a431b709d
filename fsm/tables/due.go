package tables

import (
	"iter"
	"slices"

	"mailraft/internal/mail"
)

// This file reads the delivery queues, which are stored in the TabDue index.
// Its keys are sorted by primary server, destination and next attempt time. A
// member can therefore find its next deliveries with one seek per destination,
// and a backlog for one destination doesn't slow down the others.
//
// mail.DSNQueue is a pseudo-destination for messages whose sender is owed a
// success or delay DSN. Those messages can be in other queues at the same time.

// Waiting is an entry in a delivery queue.
type Waiting struct {
	ID   mail.ID
	Next mail.Time // time of the next attempt
}

// Destinations returns, in sorted order, the destinations for which primary has
// queued mail. It takes one seek per destination, regardless of queue length.
func (t Tables) Destinations(primary mail.MemberID) (all []mail.QueueKey) {
	base := Tab(TabDue).Member(primary)
	k := t.FirstKey(base, base.End())
	for k != nil {
		_, queue, _ := SplitDueKey(k)
		all = append(all, queue)
		k = t.FirstKey(slices.Clone(base).Queue(queue).End(), base.End())
	}
	return all
}

// SplitDueKey parses a TabDue key.
func SplitDueKey(k Key) (primary mail.MemberID, destination mail.QueueKey, next mail.Time) {
	const queueOffset = 2 + 8                 // skip the table prefix and member ID
	timeOffset := len(k) - len(mail.ID{}) - 8 // preceded by the destination's NUL terminator
	return mail.MemberID(LastU64(k[:queueOffset])), mail.QueueKey(k[queueOffset : timeOffset-1]), timeAt(k, timeOffset)
}

// IsWaiting reports whether an entry returned by Due is still queued for the
// same attempt.
func (t Tables) IsWaiting(primary mail.MemberID, destination mail.QueueKey, w Waiting) bool {
	return t.Has(Tab(TabDue).Member(primary).Queue(destination).Time(w.Next).ID(w.ID))
}

// Due iterates over primary's queue for a destination, ordered by next attempt time.
func (t Tables) Due(primary mail.MemberID, destination mail.QueueKey) iter.Seq[Waiting] {
	return t.DueFrom(primary, destination, 0)
}

// DueFrom is like Due, but starts at the given time. This avoids scanning past
// the tombstones left by earlier attempts.
func (t Tables) DueFrom(primary mail.MemberID, destination mail.QueueKey, from mail.Time) iter.Seq[Waiting] {
	base := Tab(TabDue).Member(primary).Queue(destination)
	return convertRows(t.Scan(slices.Clone(base).Time(from), base.End()), func(k, _ []byte) Waiting {
		return Waiting{ID: LastID(k), Next: timeAt(k, len(base))}
	})
}
