package queue

import (
	"maps"
	"math"
	"slices"

	"mailraft/deliver"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A mailbox gets only a few deliveries at once, so thousands of messages for a slow mailbox may be at the head of a queue.
// A query must not pass them again and again on its way to other mail. So each key of a queue is read once, when it is
// due, and is then remembered in a line until it is gone from the state. A query skips the lines of full mailboxes.

// backlog is what the Schedule knows about the queue of one destination.
type backlog struct {
	unread mail.Time                   // all keys before this time are in lines; never: all keys are
	lines  map[string][]tables.Waiting // by the mailbox for which they wait, oldest first; none is empty
	known  map[tables.Waiting]bool     // the keys in lines
}

const (
	never      = mail.Time(math.MaxInt64)
	noMailbox  = ""  // names the line of the messages that wait for no mailbox; most of them are being delivered
	linedUpMax = 250 // messages that one query reads only to put them into the line of a mailbox
)

func (b *backlog) mayBeDue(now mail.Time) bool { return len(b.lines) > 0 || b.unread <= now }

func (b *backlog) lineUp(w tables.Waiting, mailbox string) {
	if b.lines == nil {
		b.lines, b.known = map[string][]tables.Waiting{}, map[tables.Waiting]bool{}
	}
	b.lines[mailbox] = append(b.lines[mailbox], w)
	b.known[w] = true
}

// collectJobs adds jobs for a destination until the query has limit of them: first from the lines, then from unread keys.
func (q *dueQuery) collectJobs(b *backlog, to deliver.Destination, limit int) {
	for _, mailbox := range slices.Sorted(maps.Keys(b.lines)) {
		q.serveLine(b, mailbox, to, limit)
	}

	if b.unread > q.now || q.mustStop(limit) {
		return
	}
	from := b.unread
	b.unread = never
	for w := range q.v.DueFrom(q.self, to.Key, from) {
		switch {
		case b.known[w]:
		case w.Next > q.now || q.mustStop(limit):
			b.unread = w.Next
			return
		case q.Taken(w.ID, to):
			b.lineUp(w, noMailbox)
		default:
			b.lineUp(w, q.addJob(b, w.ID, to))
		}
	}
}

// serveLine adds jobs from the head of a line. Their keys stay there, because the deliverer may not start a job.
func (q *dueQuery) serveLine(b *backlog, mailbox string, to deliver.Destination, limit int) {
	line := b.lines[mailbox]
	var kept []tables.Waiting
	seen := 0
	for ; seen < len(line) && !q.isFull(mailbox); seen++ {
		w := line[seen]
		if w.Next > q.now || q.Taken(w.ID, to) { // the clock may have been set back
			kept = append(kept, w)
			continue
		}
		if !q.v.IsWaiting(q.self, to.Key, w) {
			delete(b.known, w)
			continue
		}
		if q.mustStop(limit) {
			break
		}

		if waitsFor := q.addJob(b, w.ID, to); waitsFor != noMailbox {
			b.lineUp(w, waitsFor)
		} else {
			kept = append(kept, w)
		}
	}

	b.lines[mailbox] = line[seen-len(kept):]
	copy(b.lines[mailbox], kept)
	if len(b.lines[mailbox]) == 0 {
		delete(b.lines, mailbox)
	}
}

func (q *dueQuery) mustStop(limit int) bool {
	return len(q.jobs) >= limit || len(q.moved) >= movedMax || q.linedUp >= linedUpMax
}
