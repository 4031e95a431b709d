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
// Each batch is stored with a position. Messages up to the position's
// LastMessage have been recorded, as have outcomes up to the time
// RecordedUntil. Follow only advances RecordedUntil for the final write.
//
// Follow finds most outcomes through the state's index of recently finished
// messages. However, a message drops out of that index once it's pinned,
// meaning that it's kept beyond the hold time because a resubmit request needs
// it. While any mail is kept that long, Follow also calls addDelivered and
// addAged.
type writer struct {
	tracker    *Tracker
	view       *tables.View
	ctx        context.Context
	shard      tables.Shard // messages in other shards are skipped
	subjects   bool         // the tracking-subjects parameter
	batchStart time.Time    // when the current batch was started; throttle sleeps in proportion to the time taken
	batch      []tracking.Record
	added      map[mail.ID]bool // messages recently handled by addOnce
	err        error            // first error; once it's set, nothing more is written
}

const (
	maxBatch = 200    // records per write
	maxAdded = 10_000 // size at which writer.added is cleared
)

// addNew adds the messages created after pos.LastMessage and returns the
// updated position. IDs are assigned in log order, so none can appear behind it
// later.
func (w *writer) addNew(pos position) position {
	messages := tables.Tab(tables.TabMessage)
	for key, row := range w.view.Scan(messages.ID(pos.LastMessage), messages.End()) {
		if tables.LastID(key) == pos.LastMessage {
			continue
		}
		pos.LastMessage = tables.LastID(key)
		m := w.add(pos.LastMessage, row, pos, true /* isNew */)
		if w.err != nil {
			break
		}
		// A message with an Origin is either a resubmission, which has a
		// Request, or a delivery status notification (DSN) about the original.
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
		w.add(id, row, pos, false /* isNew */)
	}
}

// add appends a message's record to the batch, and writes the batch along with
// pos if it's full. row is the message as encoded in the state. It skips
// messages in other shards, and those from a network that has used up its daily
// quota of tracking data. isNew is false for an update, which isn't charged to
// the quota.
//
// add returns the decoded row even if the message was skipped. The result is
// only valid if w.err is nil.
func (w *writer) add(id mail.ID, row []byte, pos position, isNew bool) (body *recordBody) {
	if w.err != nil {
		return nil
	}
	if body, w.err = decodeRow(id, row); w.err != nil {
		return nil
	}
	if body.Shard != w.shard || !w.tracker.mayRecord(id, body.Trace.Client, len(row), isNew) {
		return body
	}

	var r tracking.Record
	if r, w.err = body.toRecord(w.subjects); w.err != nil {
		return nil
	}

	w.batch = append(w.batch, r)
	if len(w.batch) >= maxBatch {
		w.write(pos)
		w.err = cmp.Or(w.err, throttle(w.ctx, w.batchStart))
		w.batchStart = time.Now()
	}
	return body
}

// addDelivered adds the messages delivered to a mailbox database from
// pos.RecordedUntil up to and including now. It reads the Safety Net index,
// which includes pinned messages.
func (w *writer) addDelivered(pos position, now mail.Time) {
	v := w.view
	for d := range v.Databases() {
		for x := range v.SafetyNet(d.Name, pos.RecordedUntil, now+1) {
			if x.ID.Compare(pos.LastMessage) <= 0 { // newer ones are left for addNew
				w.addOnce(x.ID, pos)
			}
		}
	}
}

// addAged adds pinned messages that have finished since the previous call. It
// finds those whose final outcome was a relay or a failure, which addDelivered
// misses because they aren't indexed by time.
//
// Pinned messages are older than the hold time, so it only has to watch the
// aged messages: those that are still active (undelivered) despite being
// accepted before holdCutoff, one hold time ago. Tracker.aged holds the
// previous call's set, and any message that has left it must have finished. If
// there is no previous set, we check every pinned message.
//
// addAged returns the new set. The caller must save it in Tracker.aged, but
// only after the records have been written.
func (w *writer) addAged(pos position, holdCutoff mail.Time) map[mail.ID]bool {
	t, v := w.tracker, w.view
	aged := findAged(v, holdCutoff)
	for id := range t.aged {
		if !aged[id] {
			w.addOnce(id, pos)
		}
	}
	if t.aged == nil { // messages may have finished while this member was down
		for id := range v.IDs(tables.Tab(tables.TabPinned)) {
			if m, ok := v.Message(id); ok && m.Finished >= pos.RecordedUntil {
				w.addOnce(id, pos)
			}
		}
	}
	return aged
}

// findAged returns the active messages accepted before the given time.
func findAged(v *tables.View, before mail.Time) map[mail.ID]bool {
	aged := map[mail.ID]bool{}
	for member := range v.Members() {
		// TabOwner lists each member's active messages, oldest first.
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
	// The backfill from other members may have filled the gap since pos was read,
	// so keep the current value rather than reopening it.
	pos.Gap = t.pos.Gap
	// If only the time has changed, usually just update the position in memory,
	// so that an idle member has nothing to flush. t.storedUntil is the
	// RecordedUntil of the last position that was stored.
	unchanged := t.pos
	unchanged.RecordedUntil = pos.RecordedUntil
	onlyTimePassed := len(w.batch) == 0 && pos == unchanged
	if onlyTimePassed && pos.RecordedUntil.Sub(t.storedUntil) < idleStoreInterval {
		t.pos = pos
		return
	}
	w.err = t.writeWithPosition(w.batch, pos)
	w.batch = w.batch[:0]
}
