package tables

import (
	"bytes"
	"slices"
)

// RequestEdit is a resubmit request that the current log entry reads or changes. One entry may have a thousand outcomes that all
// change the counts of one request. So the request is decoded once, shared by all code in the entry, and written once at its end.
type RequestEdit struct {
	*Request
	storedIndex Key // nil if the request is new
	storedRow   []byte
}

// EditRequest returns a request for reading and changing, or nil if there is none. The caller does not
// save it.
func (t *Tx) EditRequest(id uint64) *RequestEdit {
	if e, ok := t.Edited[id]; ok {
		return e
	}
	k := Tab(tabRequest).U64(id)
	b, ok := t.Get(k)
	if !ok {
		return nil
	}
	r := new(Request)
	t.Decode(k, b, r)
	t.Edited[id] = &RequestEdit{Request: r, storedIndex: r.IndexKey(), storedRow: b}
	return t.Edited[id]
}

// EditChildren is EditRequest for the shadow requests of r.
func (t *Tx) EditChildren(r *RequestEdit) (children []*RequestEdit) {
	for _, id := range r.Children {
		if c := t.EditRequest(id); c != nil {
			children = append(children, c)
		}
	}
	return children
}

// NewRequest gives a request the next number. It is stored at the end of the entry.
func (t *Tx) NewRequest(r Request) *RequestEdit {
	b, _ := t.Boundary()
	b.LastRequest++
	t.PutBoundary(b)
	r.ID = b.LastRequest
	t.Edited[r.ID] = &RequestEdit{Request: &r}
	return t.Edited[r.ID]
}

// DropRequest removes a request that an earlier entry has stored.
func (t *Tx) DropRequest(id uint64) {
	r := t.EditRequest(id)
	if r == nil {
		return
	}
	t.Delete(r.storedIndex)
	t.Delete(Tab(tabRequest).U64(id))
	t.markIncomplete(r.Request, false)
	delete(t.Edited, id)
}

// RequestIDs returns the numbers of the requests that this entry has read, changed
// or created. They are sorted, because every member must apply an entry in the same
// order.
func (t *Tx) RequestIDs() (ids []uint64) {
	for id := range t.Edited {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	return ids
}

// SaveRequest writes a request and its index keys, if it has changed.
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
		t.Set(k, nil)
	}
	if r.Activation != 0 {
		t.markIncomplete(r.Request, r.Counts.Unrestored > 0 || r.UnsentFrom != 0 || len(r.Aliases) > 0)
	}
	t.Set(Tab(tabRequest).U64(r.ID), b)
}
