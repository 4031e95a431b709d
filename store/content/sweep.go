package content

import (
	"errors"
	"fmt"

	"mailraft/internal/mail"
)

// livePercent is the share of needed content in a segment below which a sweep copies this
// content and deletes the segment.
const livePercent = 20

// SweepStats is the result of a sweep.
type SweepStats struct {
	Asked   int   // calls of live for contents in them
	Removed int   // segments deleted
	Freed   int64 // bytes in these segments
	Copied  int   // contents copied
	Ended   bool  // nothing in the open segment is needed, so it was closed, and the next sweep deletes it
	// Damaged lists needed contents that could not be copied. Their segments stay. The
	// caller should forget them and fetch them again.
	Damaged []*Damage
}

// segmentUse counts the needed content in one segment.
type segmentUse struct {
	*segment
	pinned bool             // must not be deleted
	live   int64            // bytes that are needed
	dense  bool             // more than livePercent is needed, so it is not copied
	ids    []mail.ContentID // needed contents, unless dense
}

// sweep is the state of one call of Sweep.
type sweep struct {
	*Store
	table    table
	openName segmentID // the segment that was open at the beginning
	uses     map[uint32]*segmentUse
	cache    blockCache
	stats    SweepStats
}

// Sweep deletes sealed segments in which no content is needed. If a segment has little
// needed content, Sweep copies it and deletes the segment.
//
// live reports whether a content is needed. After it has returned false, the content must
// never be needed again. live is called without locks, for the oldest segment first. flush
// must make the data durable that the answers of live are based on. Nothing is deleted
// before flush returns. Contents can be written and read during a sweep.
func (s *Store) Sweep(live func(mail.Content) bool, flush func() error) (SweepStats, error) {
	s.sweeping.Lock()
	defer s.sweeping.Unlock()
	if err := s.failed(); err != nil {
		return SweepStats{}, err
	}
	w := &sweep{Store: s, uses: map[uint32]*segmentUse{}, cache: blockCache{}}
	w.pinOpenContents(w.pinUploads())
	if err := w.addUpLive(live); err != nil {
		return w.stats, fmt.Errorf("sweep: %w", err)
	}
	w.rollDeadSegment(live)
	dead, sparse := w.chooseSegments()
	if len(dead)+len(sparse) == 0 {
		return w.stats, nil
	}
	if err := flush(); err != nil {
		return w.stats, fmt.Errorf("sweep: flush: %w", err)
	}
	err := w.removeSegments(dead)
	for len(sparse) > 0 && err == nil {
		sparse, err = w.copyBatch(sparse)
	}
	if err != nil {
		return w.stats, fmt.Errorf("sweep: %w", err)
	}
	return w.stats, nil
}

// pinUploads notes the sealed segments, and pins those with chunks of open uploads, in one
// step. So uploads that are committed during the sweep stay pinned, and later uploads write
// only to other segments. It returns the contents of the open segment that begin in sealed
// ones.
func (w *sweep) pinUploads() (open []entry) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.table, w.openName = w.sealed, w.Store.open
	for _, g := range w.table.segments {
		w.uses[g.number] = &segmentUse{segment: g, pinned: g.unread}
	}
	for _, u := range w.uploads { // in any order
		for _, x := range u.extents {
			if t := w.uses[x.segment]; t != nil {
				t.pinned = true
			}
		}
	}
	for _, e := range w.openIndex { // sorted below
		if e.span > 0 {
			open = append(open, e)
		}
	}
	sortEntries(open)
	if len(w.table.segments) > 0 {
		oldest := w.table.segments[0].number // the open segment may be older, because copies get their own segments
		if w.openName != (segmentID{}) {
			oldest = min(oldest, w.openName.number)
		}
		for id, n := range w.forgotten { // in any order
			if n.segment < oldest {
				delete(w.forgotten, id)
			}
		}
	}
	return open
}

// addUpLive adds up the needed content of each segment.
func (w *sweep) addUpLive(live func(mail.Content) bool) error {
	for _, g := range w.table.segments {
		var failure error
		t := w.uses[g.number]
		_, err := w.eachEntry(g, w.cache, func(e entry) bool {
			if e.span == 0 && (t.dense || t.pinned) {
				return true // the answer would not change what happens to a segment
			}
			ok, err := w.isNewestCopy(e, g.number, w.cache)
			if err != nil {
				failure = err
				return false
			}
			if !ok { // an older copy, or a damaged one
				if _, _, err := w.find(e.ID); err == nil {
					return true
				} else if !errors.Is(err, ErrNotFound) {
					failure = err
					return false
				}
			}
			if w.stats.Asked++; !live(e.Content) {
				return true
			}
			if ok {
				w.markLive(e, g.segmentID)
			} else {
				w.pinSegments(e, g.segmentID) // the only copy is damaged, but a later attempt to read it may succeed
			}
			return true
		})
		if err = errors.Join(failure, err); err != nil {
			return err
		}
	}
	return nil
}

// rollDeadSegment closes the open segment if nothing in it is needed, so that the next
// sweep can delete it. Without new mail, nothing else would close it.
func (w *sweep) rollDeadSegment(live func(mail.Content) bool) {
	w.mu.RLock()
	number, written := w.Store.open.number, w.openEnd > segmentHeaderLen
	used := len(w.openIndex) > 0
	entries := make([]entry, 0, len(w.openIndex))
	for _, e := range w.openIndex { // sorted below
		entries = append(entries, e)
	}
	for _, u := range w.uploads { // in any order
		for _, x := range u.extents {
			written = written && x.segment != number
		}
	}
	w.mu.RUnlock()
	if !written || !used {
		return
	}
	sortEntries(entries)
	for _, e := range entries {
		if live(e.Content) {
			return
		}
	}
	w.stats.Ended = true
	_ = w.queue.put(false, &request{roll: true}) // an error means that the store is closed, which ends the segment too
}

// pinOpenContents pins the segments of contents that end in the open segment. They cannot
// be copied, because the open index would still point to the old chunks.
func (w *sweep) pinOpenContents(open []entry) {
	for _, e := range open {
		w.pinSegments(e, w.openName)
	}
}

// pinSegments pins all segments that can contain chunks of e.
func (w *sweep) pinSegments(e entry, at segmentID) {
	for n := at.number - e.span; n <= at.number; n++ {
		if t := w.uses[n]; t != nil {
			t.pinned = true
		}
	}
}

// markLive counts e as needed in each segment with a part of it.
func (w *sweep) markLive(e entry, at segmentID) {
	es, err := w.readExtents(at, e)
	if err != nil {
		w.pinSegments(e, at) // the positions of its chunks are unknown
		if d := new(Damage); errors.As(err, &d) {
			w.stats.Damaged = append(w.stats.Damaged, d)
		}
		return
	}
	if e.isLarge() {
		es = append(es, extent{at.number, e.off, uint32(e.recordLen() - headerLen)})
	}
	for _, x := range es {
		if t := w.uses[x.segment]; t != nil {
			t.markLive(e.ID, headerLen+int64(x.length))
		}
	}
}

func (t *segmentUse) markLive(id mail.ContentID, n int64) {
	t.live += n
	if t.live*100 >= t.end*livePercent {
		t.dense, t.ids = true, nil
	}
	if !t.dense && (len(t.ids) == 0 || t.ids[len(t.ids)-1] != id) {
		t.ids = append(t.ids, id)
	}
}

// chooseSegments returns the segments to delete, and those to copy first, sorted by age.
func (w *sweep) chooseSegments() (dead, sparse []*segmentUse) {
	for _, g := range w.table.segments {
		switch t := w.uses[g.number]; {
		case t.pinned || t.dense:
		case t.live == 0:
			dead = append(dead, t)
		default:
			sparse = append(sparse, t)
		}
	}
	return dead, sparse
}

// removeSegments deletes segments, after look-ups have stopped using them. If a deleted
// file exists again after a crash, the next sweep deletes it.
func (w *sweep) removeSegments(ts []*segmentUse) error {
	if err := w.removeFromTable(ts); err != nil {
		return err
	}
	for _, t := range ts {
		// The index is deleted first, because an index without its segment means damage.
		if err := w.FS.Remove(w.path(t.segmentID, indexSuffix)); err != nil && t.entries == nil {
			return fmt.Errorf("remove index: %w", err)
		}
		if err := w.FS.Remove(w.path(t.segmentID, segmentSuffix)); err != nil {
			return fmt.Errorf("remove segment: %w", err)
		}
		w.stats.Removed++
		w.stats.Freed += t.end
	}
	return nil
}

// errRebuilt ends a sweep during which an index was created again. The entries may have
// other places in it, so addUpLive may have missed some. The next sweep uses the new index.
var errRebuilt = errors.New("an index was created again meanwhile; the next sweep continues")

// removeFromTable removes segments from the table.
func (w *sweep) removeFromTable(ts []*segmentUse) error {
	w.rebuilding.Lock() // a rebuild reads a segment before it changes the table
	defer w.rebuilding.Unlock()
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, g := range w.table.segments {
		if now := w.sealed.segment(g.number); now != nil && now != g {
			return errRebuilt
		}
	}
	gone := map[uint32]bool{}
	for _, t := range ts {
		gone[t.number] = true
	}
	w.sealed = w.sealed.without(gone)
	return nil
}

// copyBatch copies the needed contents of the first segments in ts, about as much as fits
// into one segment. Then it deletes these segments, and returns the others. So a sweep
// needs little more free space than one segment. It needs more only for large contents,
// which are copied completely even if only their end is in one of the segments.
func (w *sweep) copyBatch(ts []*segmentUse) ([]*segmentUse, error) {
	k, n := 0, int64(0)
	for k < len(ts) && (k == 0 || n+ts[k].live <= w.SegmentSize) {
		n += ts[k].live
		k++
	}
	rest := ts[k:]
	c := newCopier(w.Store)
	var done []*segmentUse
	for _, t := range ts[:k] {
		ok := true
		for _, id := range t.ids {
			if _, at, err := w.find(id); err == nil && w.uses[at.number] == nil {
				continue // copied with another segment
			}
			if c.file != nil && c.file.end >= w.SegmentSize {
				if err := w.sealCopies(c); err != nil {
					return rest, err
				}
				c = newCopier(w.Store)
			}
			d := new(Damage)
			switch err := c.copyContent(id); {
			case errors.Is(err, ErrNotFound): // forgotten meanwhile; this may be the last copy
				ok = false
			case errors.As(err, &d):
				ok = false
				w.Logger.Error("a content that is still needed is damaged, keeping its segment", "content", id, "segment", t.number, "error", err)
				w.stats.Damaged = append(w.stats.Damaged, d)
			case err != nil:
				return rest, errors.Join(err, c.discard())
			}
		}
		if ok {
			done = append(done, t)
		}
	}
	if err := w.sealCopies(c); err != nil {
		return rest, err
	}
	return rest, w.removeSegments(done)
}

func (w *sweep) sealCopies(c *copier) error {
	if err := c.seal(); err != nil {
		return err
	}
	w.stats.Copied += len(c.entries)
	return nil
}
