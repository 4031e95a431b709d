package tables

import (
	"iter"
	"slices"

	"mailraft/internal/mail"
)

// The delivery queues are the index TabDue. Its keys are sorted by primary server, then by destination, then by the
// time of the next attempt. So a member finds its next work with one seek for each destination, and a long queue for
// one destination does not delay the others.
//
// One destination is special: mail.NoticeQueue has the messages whose sender must be told of a success or
// a delay, whatever other queues they are in.

// Waiting is a message that waits for its next attempt.
type Waiting struct {
	ID   mail.ID
	Next mail.Time // time of the next attempt
}

// Destinations returns the destinations for which messages of a primary server wait,
// sorted. It costs one seek for each, however many messages wait.
func (t Tables) Destinations(primary mail.MemberID) (all []mail.QueueKey) {
	base := Tab(TabDue).Mem(primary)
	k := t.FirstKey(base, base.End())
	for k != nil {
		_, queue, _ := SplitDueKey(k)
		all = append(all, queue)
		k = t.FirstKey(slices.Clone(base).Queue(queue).End(), base.End())
	}
	return all
}

// SplitDueKey returns the parts of a key in TabDue.
func SplitDueKey(k Key) (primary mail.MemberID, destination mail.QueueKey, next mail.Time) {
	const queueOffset = 2 + 8                 // after the table and the member
	timeOffset := len(k) - len(mail.ID{}) - 8 // a zero byte before it ends the destination
	return mail.MemberID(LastU64(k[:queueOffset])), mail.QueueKey(k[queueOffset : timeOffset-1]), timeAt(k, timeOffset)
}

// IsWaiting reports whether a message that Due has returned still waits for that attempt.
func (t Tables) IsWaiting(primary mail.MemberID, destination mail.QueueKey, w Waiting) bool {
	return t.Has(Tab(TabDue).Mem(primary).Queue(destination).Time(w.Next).Id(w.ID))
}

// Due iterates over the messages of a primary server that wait for a destination, by
// time of the next attempt.
func (t Tables) Due(primary mail.MemberID, destination mail.QueueKey) iter.Seq[Waiting] {
	return t.DueFrom(primary, destination, 0)
}

// DueFrom is like Due, beginning at a time. That spares it the removed keys of earlier attempts.
func (t Tables) DueFrom(primary mail.MemberID, destination mail.QueueKey, from mail.Time) iter.Seq[Waiting] {
	base := Tab(TabDue).Mem(primary).Queue(destination)
	return convertRows(t.Scan(slices.Clone(base).Time(from), base.End()), func(k, _ []byte) Waiting {
		return Waiting{ID: LastID(k), Next: timeAt(k, len(base))}
	})
}
