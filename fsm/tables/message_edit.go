package tables

import (
	"bytes"
	"fmt"
	"slices"

	"mailraft/internal/mail"
)

// Edit is a message being modified by the current log entry. A command gets one
// from OpenMessage or Create, changes its fields, and then calls Save or Drop.
//
// Two things are derived from a message: its index keys and, for a
// resubmission, its share of the resubmit request's progress counts. Edit
// remembers their values for the stored row, so that Save can apply the
// difference and commands never have to.
type Edit struct {
	*Message
	StoredKeys []Key    // index keys of the stored row, sorted; nil for a new message
	counted    outcomes // the stored row's share of the request's counts
}

// OpenMessage loads a message for editing. It returns nil if the message doesn't exist.
func (t *Tx) OpenMessage(id mail.ID) *Edit {
	m, ok := t.Message(id)
	if !ok {
		return nil
	}
	// This counts toward the limit on the work done by one log entry.
	t.RecipientsRead += len(m.Recipients)
	return &Edit{Message: m, StoredKeys: m.Indexes(), counted: m.outcomes()}
}

// Create returns a new message for newly accepted content, and records the
// first reference to that content. The message isn't stored until Save is
// called. The caller must first check with Tables.Submitted that the submission
// c.ID hasn't already been accepted or rejected.
//
// The content itself is stored outside the state and can be shared by several
// messages. Members may delete it once the last reference is dropped.
func (t *Tx) Create(c mail.Content) *Edit {
	c.NotAfter = 0 // the deadline for accepting the upload no longer matters
	e := t.newMessage(c)
	// First lets Tables.Submitted give a retry of the submission this message's ID.
	t.putContent(c.ID, contentRow{Refs: 1, Content: c, First: e.ID})
	return e
}

// CreateFrom is like Create, but the new message shares m's content. m must
// already be stored, which guarantees that the content's row exists.
func (t *Tx) CreateFrom(m *Message) *Edit {
	var row contentRow
	t.Load(contentKey(m.Content.ID), &row)
	row.Refs++
	t.putContent(m.Content.ID, row)
	return t.newMessage(m.Content)
}

func (t *Tx) newMessage(c mail.Content) *Edit {
	// The ID is made from the current log entry's time and index, and the
	// number of messages that it has created so far.
	id := mail.NewID(t.Now(), t.At.Index, t.MessagesCreated)
	t.MessagesCreated++
	const typicalEvents = 4 // number of events that most messages have on acceptance
	return &Edit{Message: &Message{ID: id, Content: c, Accepted: t.Now(), Events: make([]Event, 0, typicalEvents)}}
}

// Save writes a message and updates its index keys. For a resubmission, it also
// updates the request's counts. e can be modified and saved again afterward.
func (t *Tx) Save(e *Edit) {
	after := e.Indexes()
	for _, k := range e.StoredKeys {
		if !hasKey(after, k) {
			t.deleteIndex(e.Message, k)
		}
	}
	for _, k := range after {
		if !hasKey(e.StoredKeys, k) {
			t.Set(k, nil)
			t.recordSafetyNetChange(e.Message, k, false /* removed */)
		}
	}
	e.StoredKeys = after
	t.countOutcomes(e.Message, e.counted)
	e.counted = e.Message.outcomes()
	// Compact clears fields in place, including the ID, so restore them for the
	// caller after writing the row.
	id := e.ID
	e.Compact()
	t.Put(Tab(TabMessage).ID(id), e.Message)
	e.uncompact(id)
}

// Drop deletes a message and its index keys, and releases its reference to the
// content. It also refunds the storage, if any, that package queue charged to
// the client on acceptance. A resubmit request's counts aren't reduced, as they
// cover everything it has sent.
func (t *Tx) Drop(e *Edit) {
	for _, k := range e.StoredKeys {
		t.deleteIndex(e.Message, k)
	}
	t.Delete(Tab(TabMessage).ID(e.ID))
	t.Charge(e.Trace.Client, -e.ChargedBytes())
	t.dropContent(e.Message)
}

func (t *Tx) deleteIndex(m *Message, k Key) {
	t.Delete(k)
	t.recordSafetyNetChange(m, k, true /* removed */)
}

// recordSafetyNetChange appends to t.SafetyNetChanges if the added or removed
// key k belongs to the Safety Net index. The member uses that list to update
// its statistics after the commit.
func (t *Tx) recordSafetyNetChange(m *Message, k Key, removed bool) {
	if k[1] == TabSafetyNet {
		t.SafetyNetChanges = append(t.SafetyNetChanges, SafetyNetChange{Key: k, Removed: removed, Size: m.Content.Size})
	}
}

// hasKey reports whether ks, which must be sorted, contains k.
func hasKey(ks []Key, k Key) bool {
	_, ok := slices.BinarySearchFunc(ks, k, func(a, b Key) int { return bytes.Compare(a, b) })
	return ok
}

// Compact strips redundant data from m in place before it's encoded. The row's
// key provides the ID and creation time, so Compact clears the ID, along with
// Accepted and event times that equal the creation time. It also clears a
// recipient's route (how its address was resolved and where it was last tried)
// if that's the same as the previous recipient's. DecodeMessage reverses this.
//
// Row size matters because a resubmission writes many rows, and every delivery
// report rewrites the whole row.
func (m *Message) Compact() {
	created := m.ID.Time()
	m.ID = mail.ID{}
	if m.Accepted == created {
		m.Accepted = 0
	}
	for i := range m.Events {
		if m.Events[i].At == created {
			m.Events[i].At = 0
		}
	}
	// Go backward, so that each recipient is compared with one that hasn't been
	// cleared yet.
	for i := len(m.Recipients) - 1; i > 0; i-- {
		if r := &m.Recipients[i]; r.sharesRoute(&m.Recipients[i-1]) {
			r.copyRoute(&Recipient{})
			r.SameAsPrevious = true
		}
	}
}

// DecodeMessage decodes a message that was encoded after calling Compact.
func DecodeMessage(id mail.ID, row []byte) (*Message, error) {
	m := new(Message)
	if err := Dec.Unmarshal(row, m); err != nil {
		return nil, fmt.Errorf("decode message %s: %w", id, err)
	}
	m.uncompact(id)
	return m, nil
}

func (m *Message) uncompact(id mail.ID) {
	created := id.Time()
	m.ID = id
	if m.Accepted == 0 {
		m.Accepted = created
	}
	for i := range m.Events {
		if m.Events[i].At == 0 {
			m.Events[i].At = created
		}
	}
	for i := 1; i < len(m.Recipients); i++ {
		if r := &m.Recipients[i]; r.SameAsPrevious {
			r.copyRoute(&m.Recipients[i-1])
			r.SameAsPrevious = false
		}
	}
}

// MarkReached records that expanding a message's groups has produced address.
// Expanding a large group takes many log entries, and later ones use these
// marks to skip duplicates.
func (t *Tx) MarkReached(id mail.ID, address string) {
	t.Set(Tab(tabReached).ID(id).Text(address), nil)
}

// HasReached reports whether MarkReached has been called for the message and address.
func (t *Tx) HasReached(id mail.ID, address string) bool {
	return t.Has(Tab(tabReached).ID(id).Text(address))
}

// ClearReached deletes all of a message's MarkReached records.
func (t *Tx) ClearReached(id mail.ID) {
	t.DeleteRange(Tab(tabReached).ID(id), Tab(tabReached).ID(id).End())
}
