package tracker

import (
	"cmp"
	"context"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/store/tracking"
)

// writer brings the tracking records up to date with one view of the replicated state, for Tracker.Follow. Its
// add methods find the messages that are new or have a new outcome, and it writes their records in batches.
//
// The state has an index of the messages that finished in a period. A message leaves that index if it is pinned,
// that is, kept beyond its hold time because a resubmit request needs it. addPinned and addAged cover these cases.
//
// The hold time is how long the state keeps a delivered message (in the Safety Net), so that a resubmit request can
// deliver it again. A position says how far the records have come: Created is the newest message that has a record,
// and Seen is the time of the state at the last call of Follow.
type writer struct {
	tracker  *Tracker
	view     *tables.View
	ctx      context.Context
	shard    tables.Shard // messages of other shards get no record
	subjects bool         // the parameter tracking-subjects
	began    time.Time    // of the present batch
	batch    []tracking.Record
	added    map[mail.ID]bool // the messages that addOnce has added lately
	err      error            // the first one; after it, nothing is written
}

const (
	batchMax = 200    // records
	addedMax = 10_000 // messages that addOnce remembers
)

// addCreated adds the messages that were created after at.Created, and returns the new position.
func (w *writer) addCreated(at position) position {
	messages := tables.Tab(tables.TabMessage)
	for key, row := range w.view.Scan(messages.Id(at.Created), messages.End()) {
		if tables.LastID(key) == at.Created {
			continue
		}
		at.Created = tables.LastID(key)
		m := w.add(at.Created, row, at, true)
		if w.err != nil {
			break
		}
		if isNotice := m.Request == 0 && !m.Origin.IsZero(); isNotice {
			w.addOnce(m.Origin, at) // the original message has a new event, which can be after its last outcome
		}
	}
	return at
}

// addOnce adds a message if it exists, and skips it if this writer has added it lately. The indexes have a message
// once for each recipient, so a message to a large group would otherwise be recorded a thousand times.
func (w *writer) addOnce(id mail.ID, at position) {
	if w.added[id] {
		return
	}
	if w.added == nil || len(w.added) == addedMax {
		w.added = map[mail.ID]bool{}
	}
	w.added[id] = true
	if row, ok := w.view.Get(tables.Tab(tables.TabMessage).Id(id)); ok {
		w.add(id, row, at, false)
	}
}

// add adds the record of a message to the batch, and writes the batch together with the position at if it is full.
// It returns the decoded row. The caller must check w.err before it uses the row.
func (w *writer) add(id mail.ID, row []byte, at position, isFirst bool) (kept *keptRow) {
	if w.err != nil {
		return nil
	}
	if kept, w.err = decodeRow(id, row); w.err != nil {
		return nil
	}
	if kept.Shard != w.shard || !w.tracker.mayRecord(id, kept.Trace.Client, len(row), isFirst) {
		return kept
	}

	var r tracking.Record
	if r, w.err = kept.record(w.subjects); w.err != nil {
		return nil
	}

	w.batch = append(w.batch, r)
	if len(w.batch) >= batchMax {
		w.write(at)
		w.err = cmp.Or(w.err, yieldProcessor(w.ctx, w.began))
		w.began = time.Now()
	}
	return kept
}

// addPinned adds the messages that were delivered since the last call. FinishedBetween does not return those of them
// that are kept for a resubmit request after their hold time.
func (w *writer) addPinned(at position, now mail.Time) {
	v := w.view
	for d := range v.Databases() {
		for x := range v.SafetyNet(d.Name, at.Seen, now+1) {
			if x.ID.Compare(at.Created) <= 0 { // otherwise addCreated adds it
				w.addOnce(x.ID, at)
			}
		}
	}
}

// addAged adds the messages that are kept for a resubmit request after their hold time, and whose last recipient was
// relayed or has failed since the last call. No index has the times of such outcomes.
//
// So addAged remembers the "aged" messages: those that are older than the hold time and still undelivered. A message
// that was aged at the last call and is no longer has finished in between. Without such a list, it checks all pinned
// ones.
func (w *writer) addAged(at position, expired mail.Time) {
	t, v := w.tracker, w.view
	aged := findAged(v, expired)
	for id := range t.aged {
		if !aged[id] {
			w.addOnce(id, at)
		}
	}
	if t.aged == nil { // this member may have been down when the message finished
		for id := range v.Ids(tables.Tab(tables.TabPinned)) {
			if m, ok := v.Message(id); ok && m.Finished >= at.Seen {
				w.addOnce(id, at)
			}
		}
	}
	t.aged = aged
}

// findAged returns the active messages that were accepted before the given time. There are few, because older messages
// are usually delivered or returned.
func findAged(v *tables.View, before mail.Time) map[mail.ID]bool {
	aged := map[mail.ID]bool{}
	for member := range v.Members() {
		for id := range v.Ids(tables.Tab(tables.TabOwner).Mem(member.ID)) {
			if id.Time() >= before {
				break
			}
			aged[id] = true
		}
	}
	return aged
}

// write writes the batch, and the position that is reached with it.
func (w *writer) write(at position) {
	if w.err != nil {
		return
	}
	t := w.tracker
	t.mu.Lock()
	defer t.mu.Unlock()
	// The gap of missing records is not the writer's business, and may have been filled since at was read.
	at.Missing = t.at.Missing
	// If only time has passed, the position is rarely stored, so that an idle member has nothing to flush.
	unmoved := t.at
	unmoved.Seen = at.Seen
	onlyTimePassed := len(w.batch) == 0 && at == unmoved
	if onlyTimePassed && at.Seen.Sub(t.storedSeen) < idleStoreEvery {
		t.at = at
		return
	}
	w.err = t.store(w.batch, at)
	w.batch = w.batch[:0]
}
