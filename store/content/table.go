package content

import (
	"encoding/binary"
	"errors"
	"math"
	"slices"

	"mailraft/internal/mail"
)

// table is the set of sealed segments, sorted by number. It never changes, so it can be
// used without a lock.
type table struct {
	segments []*segment
	ranges   []idRange // the ids in each segment; kept together, because a look-up compares all of them
}

// idRange is the range of ids in a segment, by their first 8 bytes.
type idRange struct{ low, high uint64 }

func prefix(id mail.ContentID) uint64 { return binary.BigEndian.Uint64(id[:]) }

func newTable(gs []*segment) table {
	t := table{segments: gs, ranges: make([]idRange, len(gs))}
	for i, g := range gs {
		t.ranges[i] = idRange{1, 0} // nothing is in it
		if g.count > 0 {
			t.ranges[i] = idRange{prefix(g.fences[0]), prefix(g.max)}
		}
	}
	return t
}

// with returns a copy of t in which g is added, or replaces the segment with the same
// number.
func (t table) with(g *segment) table {
	gs := t.without(map[uint32]bool{g.number: true}).segments
	i, _ := slices.BinarySearchFunc(gs, g.number, func(g *segment, n uint32) int { return int(int64(g.number) - int64(n)) })
	return newTable(slices.Insert(gs, i, g))
}

// without returns a copy of t without the segments in gone.
func (t table) without(gone map[uint32]bool) table {
	gs := make([]*segment, 0, len(t.segments)+1)
	for _, g := range t.segments {
		if !gone[g.number] {
			gs = append(gs, g)
		}
	}
	return newTable(gs)
}

func (t table) segment(number uint32) *segment {
	i, ok := slices.BinarySearchFunc(t.segments, number, func(g *segment, n uint32) int { return int(int64(g.number) - int64(n)) })
	if !ok {
		return nil
	}
	return t.segments[i]
}

// position is the position of the last record of a copy. A content can have several copies.
// The newest one counts.
type position struct{ segment, offset uint32 }

// before reports whether p was written before q.
func (p position) before(q position) bool {
	return p.segment < q.segment || p.segment == q.segment && p.offset < q.offset
}

// view is the index at one moment. It allows look-ups to read files without a lock.
type view struct {
	sealed table
	open   segmentID
	entry  entry    // the content in the open segment
	found  bool     // whether entry is set
	after  position // this copy and older ones do not count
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
	if g := v.sealed.segment(number); g != nil {
		return g.segmentID, true
	}
	return segmentID{}, false
}

// find returns the newest valid copy of a content and its segment. It returns ErrNotFound
// if there is none. With any other error it is unknown whether there is one.
func (s *Store) find(id mail.ContentID) (entry, segmentID, error) {
	return s.findAfter(id, 0, nil)
}

// findAfter is like find, but ignores segments up to number.
func (s *Store) findAfter(id mail.ContentID, number uint32, cache blockCache) (entry, segmentID, error) {
	for {
		v := s.newView(id)
		if only := (position{number, math.MaxUint32}); v.after.before(only) {
			v.after = only
		}
		if v.found && v.after.before(position{v.open.number, v.entry.off}) {
			return v.entry, v.open, nil
		}
		e, g, err := s.findSealed(v, id, cache)
		if err != nil && g != nil {
			if _, err = s.rebuildIndex(g, err); err == nil {
				continue
			}
		}
		switch {
		case err != nil:
			return entry{}, segmentID{}, err
		case g == nil || e.span > 0 && !s.hasAllPieces(v, g.segmentID, e):
			return entry{}, segmentID{}, ErrNotFound
		}
		return e, g.segmentID, nil
	}
}

// findSealed searches the sealed segments of v, newest first. If the index of a segment
// cannot be read, it returns this segment with the error.
func (s *Store) findSealed(v view, id mail.ContentID, cache blockCache) (entry, *segment, error) {
	p := prefix(id)
	for i := len(v.sealed.ranges) - 1; i >= 0; i-- {
		if sp := v.sealed.ranges[i]; p < sp.low || p > sp.high {
			continue
		}
		g := v.sealed.segments[i]
		if g.number < v.after.segment {
			break
		}
		e, ok, err := s.findInSegment(g, id, cache)
		if err != nil || ok && v.after.before(position{g.number, e.off}) {
			return e, g, err
		}
	}
	return entry{}, nil, nil
}

// hasAllPieces reports whether all segments with chunks of a content exist. Some are
// missing if a newer copy was made, the old segment was deleted, and later the newer copy
// too. The rest must not count as a valid copy.
func (s *Store) hasAllPieces(v view, at segmentID, e entry) bool {
	es, err := s.readExtents(at, e)
	if err != nil {
		return true // the reader will get the error
	}
	for _, x := range es {
		if _, ok := v.findSegment(x.segment); !ok {
			return false
		}
	}
	return true
}

// Contents calls yield for each complete content, in any order, until it returns false.
// Contents that are committed or deleted meanwhile may be included.
func (s *Store) Contents(yield func(mail.Content) bool) {
	s.mu.RLock()
	sealed := s.sealed
	open := make([]entry, 0, len(s.openIndex))
	for _, e := range s.openIndex { // sorted below
		open = append(open, e)
	}
	number := s.open.number
	s.mu.RUnlock()
	sortEntries(open)
	cache := blockCache{}
	var err error
	once := func(number uint32) func(entry) bool {
		return func(e entry) bool {
			ok, e2 := s.isNewestCopy(e, number, cache)
			if e2 != nil {
				err = e2
				return false
			}
			return !ok || yield(e.Content)
		}
	}
	for _, g := range sealed.segments {
		more, e := s.eachEntry(g, cache, once(g.number))
		if err = errors.Join(err, e); err != nil {
			s.Logger.Error("cannot list all contents", "segment", g.number, "error", err)
		}
		if !more || err != nil {
			return
		}
	}
	for _, e := range open {
		if !once(number)(e) {
			return
		}
	}
}

// isNewestCopy reports whether e, found in segment number, is the copy that counts.
func (s *Store) isNewestCopy(e entry, number uint32, cache blockCache) (bool, error) {
	_, n, err := s.findAfter(e.ID, number-1, cache)
	if errors.Is(err, ErrNotFound) {
		return false, nil
	}
	return n.number == number, err
}

// eachEntry calls f for each entry of g until f returns false. It returns whether all calls
// returned true.
func (s *Store) eachEntry(g *segment, cache blockCache, f func(entry) bool) (bool, error) {
	for i := 0; i < g.blockCount(); i++ {
		es, err := s.readBlock(g, i, cache)
		if err != nil {
			if g, err = s.rebuildIndex(g, err); g == nil || err != nil {
				return true, err // without an error, the segment was deleted
			}
			i-- // the new index can have fewer entries
			continue
		}
		for _, e := range es {
			if !f(e) {
				return false, nil
			}
		}
	}
	return true, nil
}
