package tables

import (
	"bytes"
	"iter"
	"maps"
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// The delivery queues are the index TabDue. Its keys are sorted by the member that must deliver a message
// (its primary server), then by destination, then by the time of the next attempt. So a member finds its
// next work with one seek for each destination, and a long queue for one destination does not delay the
// others.
//
// One destination is special: mail.NoticeQueue has the messages whose sender must be told of a success or
// a delay, whatever other queues they are in.
//
// The keys of finished attempts are removed, but stay in the storage for a while, and slow down each scan that
// passes them. So each function has a variant with Starts, a cache that knows for some queues up to which time they
// are empty. The keys of that cache are the key prefixes of these queues.

// Waiting is a message that waits for its next attempt.
type Waiting struct {
	ID   mail.ID
	Next mail.Time // time of the next attempt
}

// Destinations returns the destinations for which messages of a primary server wait,
// sorted. It costs one seek for each, however many messages wait.
func (t Tables) Destinations(primary mail.MemberID) []mail.QueueKey {
	return Starts(nil).Destinations(t, primary)
}

// Destinations is like Tables.Destinations, but only searches between the queues that s knows, so that it does not
// pass their removed keys. It returns all known queues, even if no message waits there any more.
func (s Starts) Destinations(t Tables, primary mail.MemberID) (all []mail.QueueKey) {
	base := Tab(TabDue).Mem(primary)
	known := slices.Sorted(maps.Keys(s))
	for low := base; ; low = slices.Clone(base).Queue(all[len(all)-1]).End() {
		high := base.End()
		if len(known) > 0 {
			high = Key(known[0])
		}
		next := t.firstDestination(base, low, high) // a queue before the next known one
		if next == "" {
			if len(known) == 0 {
				return all
			}
			next = strings.TrimSuffix(known[0][len(base):], "\x00")
			known = known[1:]
		}
		all = append(all, mail.QueueKey(next))
	}
}

// firstDestination returns the destination of the first key in [low, high), or "". base
// is the beginning of that key, before the destination.
func (t Tables) firstDestination(base, low, high Key) string {
	for k := range t.Scan(low, high) {
		rest := k[len(base):]
		return string(rest[:bytes.IndexByte(rest, 0)])
	}
	return ""
}

// Due iterates over the messages of a primary server that wait for a destination, by
// time of the next attempt.
func (t Tables) Due(primary mail.MemberID, destination mail.QueueKey) iter.Seq[Waiting] {
	return Starts(nil).Due(t, primary, destination, 0)
}

// Due is like Tables.Due, but skips the part of the queue that is known to be empty.
func (s Starts) Due(t Tables, primary mail.MemberID, destination mail.QueueKey, now mail.Time) iter.Seq[Waiting] {
	if destination == mail.NoticeQueue {
		s = nil // its keys have no time
	}
	return func(yield func(Waiting) bool) {
		base := Tab(TabDue).Mem(primary).Queue(destination)
		for k := range s.Scan(t, base, now) {
			if !yield(Waiting{ID: LastID(k), Next: timeAt(k, len(base))}) {
				return
			}
		}
	}
}
