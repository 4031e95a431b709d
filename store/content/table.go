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

// This file finds a content by its id among all segment files. The open segment, which is being written,
// has its index in memory. Each of the other, sealed segments has an index file. A content can have
// several instances, because a sweep moves contents and damaged contents are stored again. The newest
// instance counts.
//
// A segment file consists of records. A small content is one record. A large content is several records,
// its chunks, which may lie in several segments, and an end record that lists their positions (extents).
// An index has one entry for each content, which points to its only record or to its end record.
//
// An instance is not valid, and a look-up does not return it, in two cases:
//
//  1. It, or a newer instance, was found damaged. Store.Forget records that in Store.forgotten.
//  2. A segment with one of its chunks was deleted, see hasAllChunks.

// table is the set of sealed segments, sorted by number. It never changes, so it can be
// used without a lock.
type table struct {
	segments []*segment
	ranges   []idRange // the ids in each segment; kept together, because a look-up compares all of them
}

// idRange is the range of ids in a segment, by their first 8 bytes. Ids begin with their time, so the
// ranges rule out most segments without a read.
type idRange struct{ low, high uint64 }

func prefix(id mail.ContentID) uint64 { return binary.BigEndian.Uint64(id[:]) }

func newTable(segments []*segment) table {
	t := table{segments: segments, ranges: make([]idRange, len(segments))}
	for i, seg := range segments {
		t.ranges[i] = idRange{low: 1, high: 0} // an empty range
		if seg.count > 0 {
			t.ranges[i] = idRange{low: prefix(seg.fences[0]), high: prefix(seg.max)} // the lowest and the highest id
		}
	}
	return t
}

// with returns a copy of t in which seg is added, or replaces the segment with the same
// number.
func (t table) with(seg *segment) table {
	segments := t.without(map[uint32]bool{seg.number: true}).segments
	i, _ := slices.BinarySearchFunc(segments, seg.number, compareNumber)
	return newTable(slices.Insert(segments, i, seg))
}

// without returns a copy of t without the segments in gone.
func (t table) without(gone map[uint32]bool) table {
	segments := make([]*segment, 0, len(t.segments)+1)
	for _, seg := range t.segments {
		if !gone[seg.number] {
			segments = append(segments, seg)
		}
	}
	return newTable(segments)
}

func compareNumber(seg *segment, number uint32) int { return cmp.Compare(seg.number, number) }

// segment returns the segment with a number, or nil if there is none.
func (t table) segment(number uint32) *segment {
	i, ok := slices.BinarySearchFunc(t.segments, number, compareNumber)
	if !ok {
		return nil
	}
	return t.segments[i]
}

// position is the place of a record. The position of its last record identifies an instance of a content.
type position struct{ segment, offset uint32 }

// before reports whether p was written before q.
func (p position) before(q position) bool {
	return p.segment < q.segment || p.segment == q.segment && p.offset < q.offset
}

// view has what the look-up of one content needs, as of one moment. It allows the look-up to read
// files without a lock.
type view struct {
	sealed table
	open   segmentID
	entry  entry    // the content in the open segment
	found  bool     // whether entry is set
	after  position // only instances after this position count; it is that of the newest damaged instance, or zero
}

func (s *Store) newView(id mail.ContentID) view {
	s.mu.RLock()
	defer s.mu.RUnlock()
	v := view{sealed: s.sealed, open: s.open, after: s.forgotten[id]}
	v.entry, v.found = s.openIndex[id]
	return v
}

// findSegment returns the id of a segment by its number.
func (v view) findSegment(number uint32) (segmentID, bool) {
	if number == v.open.number {
		return v.open, true
	}
	if seg := v.sealed.segment(number); seg != nil {
		return seg.segmentID, true
	}
	return segmentID{}, false
}

// find returns the newest valid instance of a content and its segment. It returns ErrNotFound
// if there is none. With any other error it is unknown whether there is one.
func (s *Store) find(id mail.ContentID) (entry, segmentID, error) {
	return s.findAfter(id, 0, nil)
}

// findAfter is like find, but ignores the segments up to and including number. If an index cannot be read,
// findAfter builds it again from the records of its segment, and starts over. cache may be nil.
func (s *Store) findAfter(id mail.ContentID, number uint32, cache blockCache) (entry, segmentID, error) {
	for {
		v := s.newView(id)
		lastIgnored := position{segment: number, offset: math.MaxUint32}
		if v.after.before(lastIgnored) {
			v.after = lastIgnored
		}
		if v.found && v.after.before(position{segment: v.open.number, offset: v.entry.off}) {
			return v.entry, v.open, nil
		}
		e, seg, err := s.findSealed(v, id, cache)
		if err != nil {
			if _, err = s.rebuildIndex(seg, err); err == nil {
				continue
			}
		}
		// e.span > 0 means that the content begins in an earlier segment, which a sweep may have deleted.
		switch {
		case err != nil:
			return entry{}, segmentID{}, err
		case seg == nil || e.span > 0 && !s.hasAllChunks(v, seg.segmentID, e):
			return entry{}, segmentID{}, ErrNotFound
		}
		return e, seg.segmentID, nil
	}
}

// findSealed searches the sealed segments of v, newest first. The segment that it returns is nil if no instance
// counts. If the index of a segment cannot be read, it returns this segment with the error.
func (s *Store) findSealed(v view, id mail.ContentID, cache blockCache) (entry, *segment, error) {
	p := prefix(id)
	for i := len(v.sealed.ranges) - 1; i >= 0; i-- {
		if ids := v.sealed.ranges[i]; p < ids.low || p > ids.high {
			continue
		}
		seg := v.sealed.segments[i]
		if seg.number < v.after.segment {
			break
		}
		e, ok, err := s.findInSegment(seg, id, cache)
		if err != nil || ok && v.after.before(position{segment: seg.number, offset: e.off}) {
			return e, seg, err
		}
	}
	return entry{}, nil, nil
}

// hasAllChunks reports whether all segments with chunks of a content exist. A sweep can leave the end
// of a large content behind: it copies the content and deletes a segment with old chunks, and a later
// sweep deletes the new instance. The remains must not count as a valid instance.
func (s *Store) hasAllChunks(v view, at segmentID, e entry) bool {
	extents, err := s.readExtents(at, e)
	if err != nil {
		return true // the reader will get the error
	}
	for _, x := range extents {
		if _, ok := v.findSegment(x.segment); !ok {
			return false
		}
	}
	return true
}

// errEnough ends the walk of Contents when its caller wants no more.
var errEnough = errors.New("iteration stopped")

// Contents calls yield for each complete content, in any order, until it returns false.
// Contents that are committed or deleted meanwhile may be included.
func (s *Store) Contents(yield func(mail.Content) bool) {
	s.mu.RLock()
	open := newSegment(s.open, s.openEnd, slices.Collect(maps.Values(s.openIndex))) // sorted by newSegment
	segments := append(slices.Clone(s.sealed.segments), open)
	s.mu.RUnlock()
	cache := blockCache{}
	for _, seg := range segments {
		err := s.eachEntry(seg, cache, func(e entry) error {
			isNewest, err := s.isNewestInstance(e, seg.number, cache)
			if isNewest && !yield(e.Content) {
				return errEnough
			}
			return err
		})
		if err != nil {
			if err != errEnough {
				s.Logger.Error("cannot list all stored content", "segment", seg.number, "error", err)
			}
			return
		}
	}
}

// isNewestInstance reports whether e, found in segment number, is the instance that counts.
func (s *Store) isNewestInstance(e entry, number uint32, cache blockCache) (bool, error) {
	_, newest, err := s.findAfter(e.ID, number-1, cache)
	if errors.Is(err, ErrNotFound) {
		return false, nil
	}
	return newest.number == number, err
}

// eachEntry calls f for each entry of seg, and ends at the first error.
func (s *Store) eachEntry(seg *segment, cache blockCache, f func(entry) error) error {
	for i := 0; i < seg.blockCount(); i++ {
		entries, err := s.readBlock(seg, i, cache)
		if err != nil {
			if seg, err = s.rebuildIndex(seg, err); seg == nil || err != nil {
				return err // without an error, the segment was deleted
			}
			i-- // the new index can have fewer entries
			continue
		}
		for _, e := range entries {
			if err := f(e); err != nil {
				return err
			}
		}
	}
	return nil
}
