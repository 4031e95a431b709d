package tracker

import (
	"cmp"
	"context"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/store/tracking"
)

// writer brings the tracking records up to date with one view of the replicated
// state, on behalf of Tracker.Follow. Its add methods find messages that are
// new or have new outcomes, and it writes their records in batches.
//
// Follow finds most outcomes through the state's index of recently finished
// messages. However, a message drops out of that index once it's pinned,
// meaning that it's kept beyond the Safety Net hold time because a resubmit
// request needs it. addPinned and addAged handle those messages.
type writer struct {
	tracker    *Tracker
	view       *tables.View
	ctx        context.Context
	shard      tables.Shard // messages in other shards are skipped
	subjects   bool         // the tracking-subjects parameter
	batchStart time.Time    // when the current batch was started
	batch      []tracking.Record
	added      map[mail.ID]bool // messages recently handled by addOnce
	err        error            // first error; once it's set, nothing more is written
}

const (
	maxBatch = 200    // records per write
	maxAdded = 10_000 // size at which writer.added is cleared
)

// addCreated adds the messages created after pos.Created and returns the
// updated position.
func (w *writer) addCreated(pos position) position {
	messages := tables.Tab(tables.TabMessage)
	for key, row := range w.view.Scan(messages.ID(pos.Created), messages.End()) {
		if tables.LastID(key) == pos.Created {
			continue
		}
		pos.Created = tables.LastID(key)
		m := w.add(pos.Created, row, pos, true)
		if w.err != nil {
			break
		}
		if isDSN := m.Request == 0 && !m.Origin.IsZero(); isDSN {
			w.addOnce(m.Origin, pos) // the DSN added an event to the original, possibly after its final outcome
		}
	}
	return pos
}

// addOnce updates a message's record, unless the message no longer exists or
// this writer added it recently. The indexes list a message once per recipient,
// so mail to a large group could otherwise be recorded a thousand times.
func (w *writer) addOnce(id mail.ID, pos position) {
	if w.added[id] {
		return
	}
	if w.added == nil || len(w.added) == maxAdded {
		w.added = map[mail.ID]bool{}
	}
	w.added[id] = true
	if row, ok := w.view.Get(tables.Tab(tables.TabMessage).ID(id)); ok {
		w.add(id, row, pos, false)
	}
}

// add appends a message's record to the batch, unless it belongs to another
// shard or is over quota. If that fills the batch, add writes it along with
// pos. It returns the decoded row, which is only valid if w.err is nil.
func (w *writer) add(id mail.ID, row []byte, pos position, isFirst bool) (kept *recordBody) {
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
	if len(w.batch) >= maxBatch {
		w.write(pos)
		w.err = cmp.Or(w.err, throttle(w.ctx, w.batchStart))
		w.batchStart = time.Now()
	}
	return kept
}

// addPinned adds the messages delivered to a mailbox database since pos.Seen.
// It reads the Safety Net index, which, unlike FinishedBetween, includes pinned
// messages.
func (w *writer) addPinned(pos position, now mail.Time) {
	v := w.view
	for d := range v.Databases() {
		for x := range v.SafetyNet(d.Name, pos.Seen, now+1) {
			if x.ID.Compare(pos.Created) <= 0 { // newer ones are left for addCreated
				w.addOnce(x.ID, pos)
			}
		}
	}
}

// addAged adds pinned messages whose last recipient was relayed or failed since
// the previous call. These outcomes aren't indexed by time.
//
// Instead, we keep the set of aged messages, which are still active despite
// being older than the hold time. Any message that has left the set since the
// previous call must have finished. If there is no previous set, we check every
// pinned message.
//
// addAged returns the new set. The caller must save it in Tracker.aged, but only
// after the records have been written.
func (w *writer) addAged(pos position, expired mail.Time) map[mail.ID]bool {
	t, v := w.tracker, w.view
	aged := findAged(v, expired)
	for id := range t.aged {
		if !aged[id] {
			w.addOnce(id, pos)
		}
	}
	if t.aged == nil { // messages may have finished while this member was down
		for id := range v.IDs(tables.Tab(tables.TabPinned)) {
			if m, ok := v.Message(id); ok && m.Finished >= pos.Seen {
				w.addOnce(id, pos)
			}
		}
	}
	return aged
}

// findAged returns the active messages accepted before the given time. The set
// is usually small, since most old messages have been delivered or bounced.
func findAged(v *tables.View, before mail.Time) map[mail.ID]bool {
	aged := map[mail.ID]bool{}
	for member := range v.Members() {
		for id := range v.IDs(tables.Tab(tables.TabOwner).Member(member.ID)) {
			if id.Time() >= before {
				break
			}
			aged[id] = true
		}
	}
	return aged
}

// write stores the current batch together with pos.
func (w *writer) write(pos position) {
	if w.err != nil {
		return
	}
	t := w.tracker
	t.mu.Lock()
	defer t.mu.Unlock()
	// The backfill may have closed the gap since pos was read, so don't overwrite it.
	pos.Missing = t.pos.Missing
	// If only the time has changed, skip most writes so that an idle member has
	// nothing to flush.
	unchanged := t.pos
	unchanged.Seen = pos.Seen
	onlyTimePassed := len(w.batch) == 0 && pos == unchanged
	if onlyTimePassed && pos.Seen.Sub(t.storedSeen) < idleStoreInterval {
		t.pos = pos
		return
	}
	w.err = t.store(w.batch, pos)
	w.batch = w.batch[:0]
}
