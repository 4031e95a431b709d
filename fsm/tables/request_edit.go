package tables

import (
	"bytes"
	"slices"
)

// RequestEdit is a resubmit request that's in use by the current log entry. A
// single entry can record a thousand outcomes that all update the same
// request's counts, so we decode the request once, share it for the duration of
// the entry, and write it back at the end.
type RequestEdit struct {
	*Request
	storedIndex Key // the stored row's IndexKey; nil if it has none, or if the request is new
	storedRow   []byte
}

// EditRequest returns the request with the given ID for reading or
// modification, or nil if there isn't one. Changes are saved automatically at
// the end of the log entry.
func (t *Tx) EditRequest(id uint64) *RequestEdit {
	if e, ok := t.EditedRequests[id]; ok {
		return e
	}
	k := Tab(tabRequest).U64(id)
	b, ok := t.Get(k)
	if !ok {
		return nil
	}
	r := new(Request)
	t.Decode(k, b, r)
	t.EditedRequests[id] = &RequestEdit{Request: r, storedIndex: r.IndexKey(), storedRow: b}
	return t.EditedRequests[id]
}

// EditChildren calls EditRequest for each of r's shadow requests, and returns
// those that exist.
func (t *Tx) EditChildren(r *RequestEdit) (children []*RequestEdit) {
	for _, id := range r.Children {
		if c := t.EditRequest(id); c != nil {
			children = append(children, c)
		}
	}
	return children
}

// NewRequest adds r under the next request ID. It's saved automatically at the
// end of the log entry.
func (t *Tx) NewRequest(r Request) *RequestEdit {
	b, _ := t.Boundary()
	b.LastRequest++
	t.PutBoundary(b)
	r.ID = b.LastRequest
	t.EditedRequests[r.ID] = &RequestEdit{Request: &r}
	return t.EditedRequests[r.ID]
}

// DropRequest deletes a request and its shadow requests, if it exists.
func (t *Tx) DropRequest(id uint64) {
	r := t.EditRequest(id)
	if r == nil {
		return
	}
	for _, child := range r.Children {
		t.DropRequest(child)
	}

	if r.storedIndex != nil {
		t.Delete(r.storedIndex)
	}
	t.Delete(Tab(tabRequest).U64(id))
	t.markIncomplete(r.Request, false /* isIncomplete */)
	delete(t.EditedRequests, id)
}

// EditedRequestIDs returns the IDs of the requests that the current log entry
// has created or passed to EditRequest. They're sorted so that every member
// processes them in the same order.
func (t *Tx) EditedRequestIDs() (ids []uint64) {
	for id := range t.EditedRequests {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	return ids
}

// SaveRequest writes r and updates its index keys, unless r is unchanged.
// Package fsm calls it once for each edited request at the end of the log
// entry, and then discards r. Commands don't need to call it.
func (t *Tx) SaveRequest(r *RequestEdit) {
	b, err := Enc.Marshal(r.Request)
	if err != nil {
		t.Fatal(err)
		return
	}
	if bytes.Equal(b, r.storedRow) {
		return
	}
	if k := r.IndexKey(); !bytes.Equal(k, r.storedIndex) {
		if r.storedIndex != nil {
			t.Delete(r.storedIndex)
		}
		if k != nil {
			t.Set(k, nil)
		}
	}
	// Index the request as incomplete if users may still be missing mail.
	// Package safetynet uses this index to decide which mail to retain.
	t.markIncomplete(r.Request, r.Counts.Unrestored > 0 || r.UnsentFrom != 0 || r.IsAutomatic() && len(r.Aliases) > 0)
	t.Set(Tab(tabRequest).U64(r.ID), b)
}
