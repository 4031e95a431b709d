package tables

import (
	"bytes"
	"fmt"
	"slices"

	"mailraft/internal/mail"
)

// Edit is a message that the current log entry changes. A command gets it from Open or Create, changes its
// fields, and calls Save or Drop. Edit remembers what the stored row implied, so these can update the
// indexes and counts by the difference, and no command can forget to do so.
type Edit struct {
	*Message
	Before  []Key    // its stored index keys
	counted outcomes // what the counts of its request already include
}

// Open returns a message for changing, or nil if there is none.
func (t *Tx) Open(id mail.ID) *Edit {
	m, ok := t.Message(id)
	if !ok {
		return nil
	}
	t.RecipientsRead += len(m.Recipients)
	return &Edit{Message: m, Before: m.Indexes(), counted: m.outcomes()}
}

// Create returns the first message of a content, and counts its reference to the content. It is not stored
// before Save. The caller must have seen that Submitted has no answer for the content.
//
// The content is stored outside the state. Several messages may share it, and members may delete it when the last
// reference is dropped.
func (t *Tx) Create(c mail.Content) *Edit {
	c.NotAfter = 0 // it only limits when an upload may become a message
	e := t.newMessage(c)
	t.putContent(c.ID, contentRow{Refs: 1, Content: c, First: e.ID})
	return e
}

// CreateFrom is like Create for a further message with the content of m, which must be stored.
func (t *Tx) CreateFrom(m *Message) *Edit {
	var row contentRow
	t.Load(contentKey(m.Content.ID), &row)
	row.Refs++
	t.putContent(m.Content.ID, row)
	return t.newMessage(m.Content)
}

func (t *Tx) newMessage(c mail.Content) *Edit {
	id := mail.NewID(t.Now(), t.At.Index, t.MessagesCreated)
	t.MessagesCreated++
	const eventsFew = 4 // most messages have this many when they are accepted
	return &Edit{Message: &Message{ID: id, Content: c, Accepted: t.Now(), Events: make([]Event, 0, eventsFew)}}
}

// Save writes a message, updates its index keys, and updates the counts of the
// resubmit request that has created it.
func (t *Tx) Save(e *Edit) {
	after := e.Indexes()
	for _, k := range e.Before {
		if !hasKey(after, k) {
			t.deleteIndex(e.Message, k)
		}
	}
	for _, k := range after {
		if !hasKey(e.Before, k) {
			t.Set(k, nil)
			t.noteHeld(e.Message, k, false)
		}
	}
	e.Before = after
	t.countOutcomes(e.Message, e.counted)
	e.counted = e.Message.outcomes()
	id := e.ID
	e.Reduce()
	t.Put(Tab(TabMessage).Id(id), e.Message)
	e.restoreReduced(id)
}

// Drop removes a message with its index keys, the charge of its client, and its reference to the content.
func (t *Tx) Drop(e *Edit) {
	for _, k := range e.Before {
		t.deleteIndex(e.Message, k)
	}
	t.Delete(Tab(TabMessage).Id(e.ID))
	t.Charge(e.Trace.Client, -e.ChargedBytes())
	t.dropContent(e.Message)
}

func (t *Tx) deleteIndex(m *Message, k Key) {
	t.Delete(k)
	t.noteHeld(m, k, true)
}

// noteHeld notes in t.Held that the index key k of a message was added or removed, if the key stands for a delivery
// that is kept to be sent again (TabSafetyNet). After the commit, the member updates its statistics from this list.
func (t *Tx) noteHeld(m *Message, k Key, removed bool) {
	if k[1] == TabSafetyNet {
		t.Held = append(t.Held, HeldChange{Key: k, Removed: removed, Size: m.Content.Size})
	}
}

// hasKey reports whether the sorted keys contain k.
func hasKey(ks []Key, k Key) bool {
	_, ok := slices.BinarySearchFunc(ks, k, func(a, b Key) int { return bytes.Compare(a, b) })
	return ok
}

// Reduce removes from the row what its key says already: the ID, and the creation
// time, which most events have. This keeps rows small, because a resubmission writes
// many of them. Reduce also removes what a recipient has in common with the one
// before it, because each report writes the whole row again.
// restoreReduced is the reverse.
func (m *Message) Reduce() {
	made := m.ID.Time()
	m.ID = mail.ID{}
	if m.Accepted == made {
		m.Accepted = 0
	}
	for i := range m.Events {
		if m.Events[i].At == made {
			m.Events[i].At = 0
		}
	}
	for i := len(m.Recipients) - 1; i > 0; i-- {
		if r := &m.Recipients[i]; r.isLike(&m.Recipients[i-1]) {
			r.makeLike(&Recipient{})
			r.LikePrevious = true
		}
	}
}

// DecodeMessage decodes a message that was encoded after Reduce.
func DecodeMessage(id mail.ID, row []byte) (*Message, error) {
	m := new(Message)
	if err := Dec.Unmarshal(row, m); err != nil {
		return nil, fmt.Errorf("decode message %s: %w", id, err)
	}
	m.restoreReduced(id)
	return m, nil
}

func (m *Message) restoreReduced(id mail.ID) {
	made := id.Time()
	m.ID = id
	if m.Accepted == 0 {
		m.Accepted = made
	}
	for i := range m.Events {
		if m.Events[i].At == 0 {
			m.Events[i].At = made
		}
	}
	for i := 1; i < len(m.Recipients); i++ {
		if r := &m.Recipients[i]; r.LikePrevious {
			r.makeLike(&m.Recipients[i-1])
			r.LikePrevious = false
		}
	}
}

// MarkReached records that an address is a recipient of the message. Large groups are expanded into recipients over
// many log entries, and the later entries skip the marked addresses.
func (t *Tx) MarkReached(id mail.ID, address string) { t.Set(Tab(tabSeen).Id(id).Text(address), nil) }

// HasReached reports whether MarkReached was called for the address.
func (t *Tx) HasReached(id mail.ID, address string) bool {
	return t.Has(Tab(tabSeen).Id(id).Text(address))
}

// ForgetReached deletes what MarkReached has recorded for a message.
func (t *Tx) ForgetReached(id mail.ID) { t.DeleteRange(Tab(tabSeen).Id(id), Tab(tabSeen).Id(id).End()) }
