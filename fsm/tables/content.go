package tables

import (
	"fmt"
	"iter"
	"slices"
	"time"

	"mailraft/internal/mail"
)

// Content is not in the state. Each member keeps it in its content store, under the ID that the upload got. The two
// tables here have this ID as their key.
//
// The table of contents counts the messages of each content. From this count, members know which contents they may
// delete. A row there also proves that the upload (submission) was accepted, so a repeated Accept creates no second
// message. The table of answers is for recent submissions that have no message: they were refused, or their messages are gone.

// SubmissionLife is how long the answer to a submission is kept at least, in the time of the state machine.
const SubmissionLife = time.Hour

// contentRow counts the messages that have a content. The content ID is in the key.
type contentRow struct {
	// Refs counts the messages with this content.
	//
	// Invariant: the row exists while a message refers to the content. Members delete a content that has no row.
	Refs    int          `cbor:"1,keyasint"`
	Content mail.Content `cbor:"2,keyasint"`
	First   mail.ID      `cbor:"3,keyasint"` // the message as which the submission was accepted
}

func contentKey(id mail.ContentID) Key { return Tab(tabContent).Bytes(id[:]) }

// putContent writes the row of a content.
func (t *Tx) putContent(id mail.ContentID, row contentRow) {
	row.Content.ID = mail.ContentID{}
	t.Put(contentKey(id), row)
}

// dropContent removes the reference of a message to its content. With the last reference, the row is deleted, so
// the answer to a recent submission moves to the other table.
func (t *Tx) dropContent(m *Message) {
	id := m.Content.ID
	var row contentRow
	if !t.Load(contentKey(id), &row) {
		t.Fatal(fmt.Errorf("drop %s: content %s has no reference count", m.ID, id))
		return
	}
	if row.Refs--; row.Refs > 0 {
		t.putContent(id, row)
		return
	}
	t.Delete(contentKey(id))
	t.Freed++
	if row.First.Time() >= t.Ago(SubmissionLife) {
		t.PutSubmitted(id, Submitted{At: t.Now(), ID: row.First})
	}
}

// HasContent returns a content, and whether any message has it.
func (t Tables) HasContent(id mail.ContentID) (mail.Content, bool) {
	var c contentRow
	ok := t.Load(contentKey(id), &c)
	c.Content.ID = id
	return c.Content, ok
}

// Contents iterates over the contents that messages have, beginning at the ID from.
func (t Tables) Contents(from mail.ContentID) iter.Seq[mail.Content] {
	return func(yield func(mail.Content) bool) {
		for c := range t.ContentRows(from) {
			if !yield(c.Content) {
				return
			}
		}
	}
}

// ContentRows is like Contents, with the number of messages.
func (t Tables) ContentRows(from mail.ContentID) iter.Seq[contentRow] {
	low := Tab(tabContent)
	return convertRows(t.Scan(slices.Clone(low).Bytes(from[:]), low.End()), func(k, b []byte) (row contentRow) {
		t.Decode(k, b, &row)
		row.Content.ID = mail.ContentID(k[len(low):])
		return row
	})
}

// Submitted is the answer to a submission. It is final: when the submission is
// repeated, the answer is the same.
type Submitted struct {
	At mail.Time `cbor:"1,keyasint"`
	// ID is set if the submission was accepted, and Refused otherwise.
	ID      mail.ID     `cbor:"2,keyasint,omitempty"`
	Refused *mail.Reply `cbor:"3,keyasint,omitempty"`
}

// Submitted returns the answer to the submission with a content. It returns false if
// there is none.
func (t Tables) Submitted(id mail.ContentID) (s Submitted, ok bool) {
	var c contentRow
	if t.Load(contentKey(id), &c) {
		return Submitted{At: c.First.Time(), ID: c.First}, true
	}
	ok = t.Load(Tab(tabSubmission).Bytes(id[:]), &s)
	return s, ok
}

// PutSubmitted writes the answer to a submission that has no message.
func (t *Tx) PutSubmitted(id mail.ContentID, s Submitted) {
	t.Put(Tab(tabSubmission).Bytes(id[:]), s)
	t.Set(Tab(TabSubmitted).Time(s.At).Bytes(id[:]), nil)
}

// DeleteSubmitted deletes answers from before the given time, the oldest first. It
// returns their number, which is at most limit.
func (t *Tx) DeleteSubmitted(before mail.Time, limit int) int {
	old := t.Before(TabSubmitted, before, limit)
	for _, k := range old {
		t.Delete(k)
		t.Delete(Tab(tabSubmission).Bytes(k[len(k)-len(mail.ContentID{}):]))
	}
	return len(old)
}
