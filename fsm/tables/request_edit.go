package tables

import (
	"bytes"
	"slices"
)

// RequestEdit is a resubmit request that the current log entry reads or changes. One entry may have a thousand outcomes that all
// change the counts of one request. So the request is decoded once, shared by all code in the entry, and written once at its end.
type RequestEdit struct {
	*Request
	storedIndexes []Key
	storedRow     []byte // empty if the request is new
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
	return t.shareRequest(&RequestEdit{Request: r, storedIndexes: r.Indexes(), storedRow: b})
}

func (t *Tx) shareRequest(e *RequestEdit) *RequestEdit {
	if t.Edited == nil {
		t.Edited = map[uint64]*RequestEdit{}
	}
	t.Edited[e.ID] = e
	return e
}

// NewRequest gives a request the next number. It is stored at the end of the entry.
func (t *Tx) NewRequest(r Request) *RequestEdit {
	b, _ := t.Boundary()
	b.LastRequest++
	t.PutBoundary(b)
	r.ID = b.LastRequest
	return t.shareRequest(&RequestEdit{Request: &r})
}

// DropRequest removes a request.
func (t *Tx) DropRequest(id uint64) {
	r := t.EditRequest(id)
	if r == nil {
		return
	}
	for _, k := range r.storedIndexes {
		t.Delete(k)
	}
	t.Delete(Tab(tabRequest).U64(id))
	delete(t.Edited, id)
}

// EditOpenRequests returns the requests that have not ended, by number. It includes
// those that this entry has created.
func (t *Tx) EditOpenRequests() (rs []*RequestEdit) {
	ids := slices.Concat(slices.Collect(t.OpenIDs()), t.RequestIDs())
	slices.Sort(ids)
	for _, id := range slices.Compact(ids) {
		if r := t.EditRequest(id); r != nil && r.Open() {
			rs = append(rs, r)
		}
	}
	return rs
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
	indexes := r.Indexes()
	for _, k := range r.storedIndexes {
		if !hasKey(indexes, k) {
			t.Delete(k)
		}
	}
	for _, k := range indexes {
		if !hasKey(r.storedIndexes, k) {
			t.Set(k, nil)
		}
	}
	t.Set(Tab(tabRequest).U64(r.ID), b)
}
