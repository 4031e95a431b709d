package tables

import (
	"fmt"
	"iter"
	"slices"
	"time"

	"mailraft/internal/mail"
)

// Message content isn't part of the replicated state. When a client submits a
// message, the content is first uploaded to the members' own content stores
// under a content ID, and an Accept command then creates the message. This file
// defines two tables keyed by that ID.
//
// The content table holds reference counts, which tell members what they can
// delete. [Tx.Create] and [Tx.CreateFrom] add references. A row also proves
// that the submission was accepted, so retrying Accept can't create a second
// message.
//
// The submission table (tabSubmission) answers retries when there's no content
// row. It keeps the results of recent submissions that were rejected or whose
// messages have since been removed. TabSubmitted indexes it by time.

// SubmissionRetention is the minimum time that a submission's result is kept,
// measured in log time.
const SubmissionRetention = time.Hour

// contentRow is a row of the content table. The content ID is stored in the key.
type contentRow struct {
	// Refs is the number of messages that use the content.
	//
	// Invariant: the row exists as long as any message refers to it. Members
	// delete content that has no row, once its submission can no longer be
	// accepted.
	Refs    int          `cbor:"1,keyasint"`
	Content mail.Content `cbor:"2,keyasint"`
	First   mail.ID      `cbor:"3,keyasint"` // the message created when the submission was accepted
}

func contentKey(id mail.ContentID) Key { return Tab(tabContent).Bytes(id[:]) }

// putContent writes row, omitting the ID that's already in the key.
func (t *Tx) putContent(id mail.ContentID, row contentRow) {
	row.Content.ID = mail.ContentID{}
	t.Put(contentKey(id), row)
}

// dropContent releases m's reference to its content. Releasing the last one
// deletes the row. If the submission was recent, its result moves to the
// submission table so that a retry still finds it.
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
	t.FreedContents++
	if row.First.Time() >= t.Ago(SubmissionRetention) {
		t.PutSubmitted(id, Submitted{At: t.Now(), ID: row.First})
	}
}

// LookupContent returns the content's metadata, and reports whether any message
// refers to it.
func (t Tables) LookupContent(id mail.ContentID) (mail.Content, bool) {
	var c contentRow
	ok := t.Load(contentKey(id), &c)
	c.Content.ID = id
	return c.Content, ok
}

// Contents iterates over all referenced content in ID order, starting at from.
func (t Tables) Contents(from mail.ContentID) iter.Seq[mail.Content] {
	return func(yield func(mail.Content) bool) {
		for c := range t.ContentRows(from) {
			if !yield(c.Content) {
				return
			}
		}
	}
}

// ContentRows is like Contents, but includes the reference counts.
func (t Tables) ContentRows(from mail.ContentID) iter.Seq[contentRow] {
	low := Tab(tabContent)
	return convertRows(t.Scan(slices.Clone(low).Bytes(from[:]), low.End()), func(k, b []byte) (row contentRow) {
		t.Decode(k, b, &row)
		row.Content.ID = mail.ContentID(k[len(low):])
		return row
	})
}

// Submitted is the result of a submission. It's final, so retrying the
// submission returns the same result.
type Submitted struct {
	At mail.Time `cbor:"1,keyasint"`
	// ID is set if the submission was accepted. Otherwise, Rejection holds the
	// SMTP reply.
	ID        mail.ID     `cbor:"2,keyasint,omitempty"`
	Rejection *mail.Reply `cbor:"3,keyasint,omitempty"`
}

// Submitted returns the result of the submission with the given content ID, or
// false if none is recorded.
func (t Tables) Submitted(id mail.ContentID) (s Submitted, ok bool) {
	var c contentRow
	if t.Load(contentKey(id), &c) {
		return Submitted{At: c.First.Time(), ID: c.First}, true
	}
	ok = t.Load(Tab(tabSubmission).Bytes(id[:]), &s)
	return s, ok
}

// PutSubmitted records the result of a submission that has no message.
func (t *Tx) PutSubmitted(id mail.ContentID, s Submitted) {
	t.Put(Tab(tabSubmission).Bytes(id[:]), s)
	t.Set(Tab(TabSubmitted).Time(s.At).Bytes(id[:]), nil)
}

// DeleteSubmitted deletes up to limit results that are older than before,
// oldest first. It returns the number deleted.
func (t *Tx) DeleteSubmitted(before mail.Time, limit int) int {
	old := t.KeysBefore(TabSubmitted, before, limit)
	for _, k := range old {
		t.Delete(k)
		t.Delete(Tab(tabSubmission).Bytes(k[len(k)-len(mail.ContentID{}):]))
	}
	return len(old)
}
