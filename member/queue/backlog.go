package queue

import (
	"maps"
	"math"
	"slices"

	"mailraft/deliver"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A mailbox accepts only a few concurrent deliveries, and is busy while it's at
// that limit. Thousands of messages for one slow mailbox can therefore pile up
// at the head of a queue. To avoid rescanning them on every query (a call to
// Schedule.Due), we read each queue entry once, when it becomes due, and keep
// it on a per-mailbox wait list until it disappears from the replicated state.
// Later queries skip a busy mailbox's entire list. A message for several busy
// mailboxes is on all of their lists, since any of them may be the one that
// hangs.
//
// Mail that yields to new mail at a smart host's limits has wait lists too. See
// turns.go.

// backlog holds a Schedule's scan position and wait lists for one lane.
// Schedule.addScheduled moves the position back when a new attempt is
// scheduled before it.
type backlog struct {
	lane tables.Lane
	// Entries due before scanFrom have been scanned. It's set to the constant
	// never when a scan reaches the end of the queue.
	scanFrom  mail.Time
	waitLists map[string][]tables.QueueEntry // scanned entries by mailbox, oldest first; no list is empty
	listed    map[tables.QueueEntry][]string // the keys of the wait lists that each entry is on

	turns     int // queries that have returned a job for this queue
	nextRetry int // index of the retry list whose turn it is
}

const (
	never           = mail.Time(math.MaxInt64)
	noMailbox       = ""  // wait list for messages not held up by a busy mailbox, mostly those in flight; never busy
	maxBusyMessages = 250 // messages that one query may read only to find that they have to wait
)

// mayBeDue reports whether the queue could have mail to deliver at now, either
// on a wait list or in the part that hasn't been scanned.
func (b *backlog) mayBeDue(now mail.Time) bool { return len(b.waitLists) > 0 || b.scanFrom <= now }

// addToWaitLists adds entry to the mailboxes' lists, unless it's already on them.
func (b *backlog) addToWaitLists(entry tables.QueueEntry, mailboxes ...string) {
	if b.waitLists == nil {
		b.waitLists, b.listed = map[string][]tables.QueueEntry{}, map[tables.QueueEntry][]string{}
	}
	for _, mailbox := range mailboxes {
		if !slices.Contains(b.listed[entry], mailbox) {
			b.waitLists[mailbox] = append(b.waitLists[mailbox], entry)
			b.listed[entry] = append(b.listed[entry], mailbox)
		}
	}
}

// unlist records that the caller is removing entry from a mailbox's list.
func (b *backlog) unlist(entry tables.QueueEntry, mailbox string) {
	b.listed[entry] = slices.DeleteFunc(b.listed[entry], func(m string) bool { return m == mailbox })
	if len(b.listed[entry]) == 0 {
		delete(b.listed, entry)
	}
}

// collectJobs adds delivery jobs from a lane until the query has limit
// jobs in total. It serves the mailboxes' wait lists first, then resumes scanning
// the queue, which is sorted by entry.Next, the time of the next attempt. Any
// room that's left goes to the retries that yield to it.
func (q *dueQuery) collectJobs(b *backlog, to deliver.Destination, limit int) {
	before := len(q.jobs)
	if b.turns%turnsPerRetry == turnsPerRetry-1 {
		q.serveRetries(b, to, min(before+1, limit))
	}

	for _, mailbox := range slices.Sorted(maps.Keys(b.waitLists)) {
		if !isLaterList(mailbox) {
			q.serveWaitList(b, mailbox, to, limit)
		}
	}
	q.scanQueue(b, to, limit)

	q.serveRetries(b, to, limit)
	if len(q.jobs) > before {
		b.turns++
	}
}

// scanQueue adds jobs for the due entries from b.scanFrom on, until the query
// must stop.
//
// Every due entry that it scans goes on a wait list. Unless tryAddJob names
// others, that's the noMailbox list, whether or not we add a job. That list also
// gets the entries that q.Skip leaves out, such as those in flight.
func (q *dueQuery) scanQueue(b *backlog, to deliver.Destination, limit int) {
	if b.scanFrom > q.now || q.mustStop(limit) {
		return
	}
	from := b.scanFrom
	b.scanFrom = never
	for entry := range q.v.LaneEntries(q.self, b.lane, from) {
		switch {
		case len(b.listed[entry]) > 0:
		case entry.Next > q.now || q.mustStop(limit):
			b.scanFrom = entry.Next
			return
		case q.Skip(entry.ID, to):
			b.addToWaitLists(entry, noMailbox)
		default:
			waitsFor := q.tryAddJob(entry.ID, to, noMailbox)
			if waitsFor == nil {
				waitsFor = []string{noMailbox}
			}
			b.addToWaitLists(entry, waitsFor...)
		}
	}
}

// serveWaitList adds jobs from the head of a mailbox's wait list, until the
// mailbox is busy or the query must stop. An entry stays on the list after its
// job is added, because the deliverer might not start that job. It's removed
// once it's no longer in the replicated queue, or moved if it has to wait for
// other mailboxes.
func (q *dueQuery) serveWaitList(b *backlog, mailbox string, to deliver.Destination, limit int) {
	list := b.waitLists[mailbox]
	var kept []tables.QueueEntry
	seen := 0
	for ; seen < len(list) && !q.isBusy(mailbox); seen++ {
		entry := list[seen]
		// entry.Next can be in the future if the clock was set back. The job may have
		// been added from another of its lists, or in an earlier round.
		if entry.Next > q.now || q.added[entry.ID] || q.Skip(entry.ID, to) {
			kept = append(kept, entry)
			continue
		}
		if !q.v.HasQueueEntry(q.self, b.lane, entry) {
			b.unlist(entry, mailbox)
			continue
		}
		if q.mustStop(limit) {
			break
		}

		if waitsFor := q.tryAddJob(entry.ID, to, mailbox); waitsFor == nil || slices.Contains(waitsFor, mailbox) {
			kept = append(kept, entry)
		} else {
			b.unlist(entry, mailbox)
			b.addToWaitLists(entry, waitsFor...)
		}
	}

	// Replace the entries we've seen with those we kept. Placing them just
	// before the unseen ones avoids moving the rest of a long list.
	b.waitLists[mailbox] = list[seen-len(kept):]
	copy(b.waitLists[mailbox], kept)
	if len(b.waitLists[mailbox]) == 0 {
		delete(b.waitLists, mailbox)
	}
}

// mustStop reports whether the query has limit jobs, or has read too many
// messages that didn't yield a job because they need rerouting or have to
// wait.
func (q *dueQuery) mustStop(limit int) bool {
	return len(q.jobs) >= limit || len(q.misrouted) >= maxMisrouted || q.busyMessages >= maxBusyMessages
}
