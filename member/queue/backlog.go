package queue

import (
	"maps"
	"math"
	"slices"

	"mailraft/deliver"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A mailbox accepts only a few concurrent deliveries, so thousands of messages
// for one slow mailbox can pile up at the head of a queue. To avoid rescanning
// them on every call to Schedule.Due, we read each queue entry once, when it
// becomes due, and park it on a per-mailbox wait list until it disappears from
// the replicated state. Later queries skip a busy mailbox's entire list.

// backlog holds a Schedule's scan position and wait lists for one destination's queue.
type backlog struct {
	scanFrom  mail.Time                   // entries due before this time have been scanned; set to never once all have been
	waitLists map[string][]tables.Waiting // scanned entries by mailbox, oldest first; no list is empty
	parked    map[tables.Waiting]bool     // all entries in waitLists
}

const (
	never      = mail.Time(math.MaxInt64)
	noMailbox  = ""  // wait list for messages not blocked on a mailbox, mostly those in flight
	maxBlocked = 250 // messages that one query may read just to park them behind a busy mailbox
)

func (b *backlog) mayBeDue(now mail.Time) bool { return len(b.waitLists) > 0 || b.scanFrom <= now }

func (b *backlog) park(w tables.Waiting, mailbox string) {
	if b.waitLists == nil {
		b.waitLists, b.parked = map[string][]tables.Waiting{}, map[tables.Waiting]bool{}
	}
	b.waitLists[mailbox] = append(b.waitLists[mailbox], w)
	b.parked[w] = true
}

// collectJobs adds jobs for a destination until the query has limit jobs in
// total. It serves the wait lists first, then resumes scanning the queue.
func (q *dueQuery) collectJobs(b *backlog, to deliver.Destination, limit int) {
	for _, mailbox := range slices.Sorted(maps.Keys(b.waitLists)) {
		q.serveWaitList(b, mailbox, to, limit)
	}

	if b.scanFrom > q.now || q.mustStop(limit) {
		return
	}
	from := b.scanFrom
	b.scanFrom = never
	for w := range q.v.DueFrom(q.self, to.Key, from) {
		switch {
		case b.parked[w]:
		case w.Next > q.now || q.mustStop(limit):
			b.scanFrom = w.Next
			return
		case q.Skip(w.ID, to):
			b.park(w, noMailbox)
		default:
			b.park(w, q.addJob(b, w.ID, to))
		}
	}
}

// serveWaitList adds jobs from the head of a mailbox's wait list. An entry
// stays on the list after its job is added, because the deliverer might not
// start that job.
func (q *dueQuery) serveWaitList(b *backlog, mailbox string, to deliver.Destination, limit int) {
	list := b.waitLists[mailbox]
	var kept []tables.Waiting
	seen := 0
	for ; seen < len(list) && !q.isBusy(mailbox); seen++ {
		w := list[seen]
		if w.Next > q.now || q.Skip(w.ID, to) { // w.Next can be in the future if the clock was set back
			kept = append(kept, w)
			continue
		}
		if !q.v.IsWaiting(q.self, to.Key, w) {
			delete(b.parked, w)
			continue
		}
		if q.mustStop(limit) {
			break
		}

		if waitsFor := q.addJob(b, w.ID, to); waitsFor != noMailbox {
			b.park(w, waitsFor)
		} else {
			kept = append(kept, w)
		}
	}

	b.waitLists[mailbox] = list[seen-len(kept):]
	copy(b.waitLists[mailbox], kept)
	if len(b.waitLists[mailbox]) == 0 {
		delete(b.waitLists, mailbox)
	}
}

func (q *dueQuery) mustStop(limit int) bool {
	return len(q.jobs) >= limit || len(q.misrouted) >= maxMisrouted || q.blocked >= maxBlocked
}
