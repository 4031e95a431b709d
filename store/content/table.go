package content

import (
	"cmp"
	"encoding/binary"
	"errors"
	"maps"
	"math"
	"slices"

	"mailraft/internal/mail"
)

// This file looks up blobs by ID across all segments. The open segment is
// indexed in memory. Each sealed segment has an index file.
//
// A blob can have several instances, because sweeps copy blobs out of mostly
// empty segments, and because corrupt blobs are stored again. A lookup only
// considers the newest one, and reports that the blob doesn't exist if that
// instance is invalid for either of these reasons:
//
//   - Store.Invalidate has marked it, or a newer instance, as corrupt.
//   - A segment holding one of its chunks has been deleted (see hasAllChunks).

// segmentTable is the set of sealed segments, sorted by number. It is
// immutable, so it can be used without a lock.
type segmentTable struct {
	segments []*segment
	ranges   []idRange // parallel to segments; stored contiguously because lookups scan them all
}

// idRange is the inclusive range of ID prefixes (the first 8 bytes) in a
// segment. IDs start with a timestamp, so the ranges rule out most segments
// without any I/O.
type idRange struct{ low, high uint64 }

func idPrefix(id mail.ContentID) uint64 { return binary.BigEndian.Uint64(id[:]) }

func newTable(segments []*segment) segmentTable {
	t := segmentTable{segments: segments, ranges: make([]idRange, len(segments))}
	for i, seg := range segments {
		t.ranges[i] = idRange{low: 1, high: 0} // empty range
		if seg.count > 0 {
			t.ranges[i] = idRange{low: idPrefix(seg.fences[0]), high: idPrefix(seg.maxID)}
		}
	}
	return t
}

// with returns a copy of t that includes seg, replacing any segment with the
// same number.
func (t segmentTable) with(seg *segment) segmentTable {
	segments := t.without(map[uint32]bool{seg.number: true}).segments
	i, _ := slices.BinarySearchFunc(segments, seg.number, compareNumber)
	return newTable(slices.Insert(segments, i, seg))
}

// without returns a copy of t that omits the segment numbers in gone.
func (t segmentTable) without(gone map[uint32]bool) segmentTable {
	segments := make([]*segment, 0, len(t.segments)+1)
	for _, seg := range t.segments {
		if !gone[seg.number] {
			segments = append(segments, seg)
		}
	}
	return newTable(segments)
}

func compareNumber(seg *segment, number uint32) int { return cmp.Compare(seg.number, number) }

func (t segmentTable) segment(number uint32) *segment {
	i, ok := slices.BinarySearchFunc(t.segments, number, compareNumber)
	if !ok {
		return nil
	}
	return t.segments[i]
}

// position is the location of a record. A blob instance is identified by the
// position of its last record.
type position struct{ segment, offset uint32 }

func (p position) before(q position) bool {
	return p.segment < q.segment || p.segment == q.segment && p.offset < q.offset
}

// blobView is a snapshot of the state needed to look up one blob. It lets the
// lookup read files without holding a lock.
type blobView struct {
	sealed        segmentTable
	open          segmentID
	openEntry     entry // the blob's entry in the open segment
	inOpenSegment bool  // whether openEntry is set
	// Lookups ignore instances at or before cutoff. It starts as the newest
	// corrupt instance, or zero, and findAfterSegment may advance it.
	cutoff position
}

func (s *Store) newBlobView(id mail.ContentID) blobView {
	s.mu.RLock()
	defer s.mu.RUnlock()
	v := blobView{sealed: s.sealed, open: s.open, cutoff: s.newestCorrupt[id]}
	v.openEntry, v.inOpenSegment = s.openIndex[id]
	return v
}

// lookupSegment returns the ID of the segment with the given number, and
// reports whether it exists.
func (v blobView) lookupSegment(number uint32) (segmentID, bool) {
	if number == v.open.number {
		return v.open, true
	}
	if seg := v.sealed.segment(number); seg != nil {
		return seg.segmentID, true
	}
	return segmentID{}, false
}

// find returns a blob's newest instance and the segment that indexes it, or
// ErrNotFound if there is none or it's invalid. After any other error, the blob
// may or may not exist.
func (s *Store) find(id mail.ContentID) (entry, segmentID, error) {
	return s.findAfterSegment(id, 0 /* number */, nil /* cache */)
}

// findAfterSegment is like find, but only searches segments numbered higher than
// number, so 0 searches them all. If it encounters a corrupt index, it rebuilds
// the index and starts over. cache may be nil.
func (s *Store) findAfterSegment(id mail.ContentID, number uint32, cache blockCache) (entry, segmentID, error) {
	return s.findInstance(id, number, cache, false /* includeInvalid */)
}

// findInstance is like findAfterSegment, but can also return an instance that
// has been invalidated.
func (s *Store) findInstance(id mail.ContentID, number uint32, cache blockCache, includeInvalid bool) (entry, segmentID, error) {
	for {
		v := s.newBlobView(id)
		lastIgnored := position{segment: number, offset: math.MaxUint32}
		if includeInvalid || v.cutoff.before(lastIgnored) {
			v.cutoff = lastIgnored
		}
		// Try the open segment first. Sweeps keep the chunks of any blob that
		// ends there, so we don't need hasAllChunks.
		if v.inOpenSegment && v.cutoff.before(position{segment: v.open.number, offset: v.openEntry.off}) {
			return v.openEntry, v.open, nil
		}
		e, seg, err := s.findSealed(v, id, cache)
		if err != nil {
			// seg's index is unreadable. If it's corrupt, rebuild it and try
			// again. Otherwise, rebuildIndex returns the same error.
			if _, err = s.rebuildIndex(seg, err); err == nil {
				continue
			}
		}
		// A blob that starts in an earlier segment (e.segmentsBack > 0) may
		// have lost chunks to a sweep.
		switch {
		case err != nil:
			return entry{}, segmentID{}, err
		case seg == nil || e.segmentsBack > 0 && !s.hasAllChunks(v, seg.segmentID, e):
			return entry{}, segmentID{}, ErrNotFound
		}
		return e, seg.segmentID, nil
	}
}

// findSealed searches v's sealed segments, newest first, for an instance after
// v.cutoff. It returns a nil segment if there is none. If an index can't be
// read, it returns that segment along with the error.
func (s *Store) findSealed(v blobView, id mail.ContentID, cache blockCache) (entry, *segment, error) {
	p := idPrefix(id)
	for i, ids := range slices.Backward(v.sealed.ranges) {
		if p < ids.low || p > ids.high {
			continue
		}
		seg := v.sealed.segments[i]
		if seg.number < v.cutoff.segment {
			break
		}
		e, ok, err := s.findInSegment(seg, id, cache)
		if err != nil || ok && v.cutoff.before(position{segment: seg.number, offset: e.off}) {
			return e, seg, err
		}
	}
	return entry{}, nil, nil
}

// hasAllChunks reports whether every segment holding one of e's chunks still
// exists. segID is the segment with e's end record.
//
// A large blob's end record can outlive its chunks. Suppose the chunks are in
// segment 1 and the end record is in segment 2. One sweep copies the blob to
// segment 9 and deletes segment 1, but keeps segment 2 for its other blobs.
// When the blob expires, another sweep deletes segment 9. The end record in
// segment 2 is now the newest, but must not be mistaken for a valid instance.
func (s *Store) hasAllChunks(v blobView, segID segmentID, e entry) bool {
	extents, err := s.readExtents(segID, e)
	if err != nil {
		return true // let the reader report the error
	}
	for _, x := range extents {
		if _, ok := v.lookupSegment(x.segment); !ok {
			return false
		}
	}
	return true
}

// errStopIteration stops Contents when yield returns false.
var errStopIteration = errors.New("iteration stopped")

// Contents is an iterator over all valid, committed blobs, in no particular
// order. Blobs that are committed or deleted during the iteration may or may
// not be included. If an index can't be read, Contents logs the error and stops
// early.
func (s *Store) Contents(yield func(mail.Content) bool) {
	s.mu.RLock()
	open := newSegment(s.open, s.openEnd, slices.Collect(maps.Values(s.openIndex))) // a sorted in-memory index for eachEntry
	segments := append(slices.Clone(s.sealed.segments), open)
	s.mu.RUnlock()
	cache := blockCache{}
	for _, seg := range segments {
		err := s.eachEntry(seg, cache, func(e entry) error {
			isNewest, err := s.isNewestInstance(e, seg.number, cache)
			if isNewest && !yield(e.Content) {
				return errStopIteration
			}
			return err
		})
		if err != nil {
			if err != errStopIteration {
				s.Logger.Error("cannot list all stored content", "segment", seg.number, "error", err)
			}
			return
		}
	}
}

// isNewestInstance reports whether e, found in the segment with the given
// number, is the blob's newest instance and is valid.
func (s *Store) isNewestInstance(e entry, number uint32, cache blockCache) (bool, error) {
	// Older segments can't affect the result, so only search from this one on.
	_, newest, err := s.findAfterSegment(e.ID, number-1, cache)
	if errors.Is(err, ErrNotFound) {
		return false, nil
	}
	return newest.number == number, err
}

// eachEntry calls f for each entry in seg, stopping at the first error. If the
// index is corrupt, eachEntry rebuilds it and continues with the entries that
// it hasn't visited yet.
func (s *Store) eachEntry(seg *segment, cache blockCache, f func(entry) error) error {
	var last *entry // most recently visited; entries are sorted by ID
	for i := 0; i < seg.blockCount(); i++ {
		entries, err := s.readBlock(seg, i, cache)
		if err != nil {
			if seg, err = s.rebuildIndex(seg, err); seg == nil || err != nil {
				return err // a nil error means that the segment was deleted
			}
			i = -1 // start over, because entries may have moved to earlier blocks
			continue
		}
		for k, e := range entries {
			if last != nil && e.ID.Compare(last.ID) <= 0 {
				continue
			}
			last = &entries[k]
			if err := f(e); err != nil {
				return err
			}
		}
	}
	return nil
}
