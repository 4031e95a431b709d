package content

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"

	"mailraft/internal/mail"
)

// A sweep frees the disk space of contents that no message needs any more. Contents are stored in
// large append-only files, the segments, and only a whole segment can be deleted. So a sweep adds up
// the needed ("live") bytes of each sealed segment, that is, each segment that gets no more records:
//
//   - A dead segment has no needed content, and is deleted.
//   - A sparse segment has little. The needed contents are copied, and then the segment is deleted.
//   - A dense segment has much, and stays.
//   - A pinned segment stays in any case, for example because it has a part of an unfinished upload.
//
// A large content is stored in chunks, which can lie in several segments. Only the segment with its end has
// an index entry for it. entry.span says how many segments earlier it begins, and its extents are the positions
// of its chunks. Such a content keeps all these segments alive.

// livePercent is the share of needed content in a segment below which a sweep copies this
// content and deletes the segment. See setDensity for the rule while space is short.
const livePercent = 20

// SweepStats is the result of a sweep.
type SweepStats struct {
	Asked   int   // calls of live for contents in sealed segments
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
	pinned    bool             // must not be deleted
	live      int64            // bytes that are needed
	dense     bool             // at least denseFrom is needed, so it is not copied
	denseFrom int64            // bytes
	ids       []mail.ContentID // needed contents, unless dense
}

// sweep is the state of one call of Sweep.
type sweep struct {
	*Store
	table table                  // the sealed segments at the beginning
	uses  map[uint32]*segmentUse // by the number of the segment
	cache blockCache
	stats SweepStats
}

// Sweep deletes sealed segments in which no content is needed. If a segment has little
// needed content, Sweep copies it and deletes the segment.
//
// live reports whether a content is needed. After live has returned false, the content must
// never be needed again. live is called without locks, for the oldest segment first.
//
// flush must sync the data that the answers of live are based on, because a crash could otherwise
// bring back a message whose content is deleted. Nothing is deleted before flush returns.
//
// Contents can be written and read during a sweep.
func (s *Store) Sweep(live func(mail.Content) bool, flush func() error) (SweepStats, error) {
	s.sweeping.Lock()
	defer s.sweeping.Unlock()
	if err := s.failed(); err != nil {
		return SweepStats{}, err
	}

	// Find out which segments can go.
	sw := &sweep{Store: s, uses: map[uint32]*segmentUse{}, cache: blockCache{}}
	sw.pinUploads()
	sw.setDensity()
	if err := sw.addUpLive(live); err != nil {
		return sw.stats, fmt.Errorf("sweep: %w", err)
	}
	sw.rollDeadSegment(live)
	dead, sparse := sw.chooseSegments()
	if len(dead)+len(sparse) == 0 {
		return sw.stats, nil
	}

	if err := flush(); err != nil {
		return sw.stats, fmt.Errorf("sweep: flush: %w", err)
	}

	err := sw.removeSegments(dead)
	for len(sparse) > 0 && err == nil {
		sparse, err = sw.copyBatch(sparse)
	}
	if err != nil {
		return sw.stats, fmt.Errorf("sweep: %w", err)
	}
	return sw.stats, nil
}

// pinUploads notes the sealed segments, and pins those with chunks of open uploads, in one
// step. So uploads that are committed during the sweep stay pinned, and later uploads write
// only to other segments.
func (sw *sweep) pinUploads() {
	sw.mu.Lock()
	defer sw.mu.Unlock()
	sw.table = sw.sealed
	for _, seg := range sw.table.segments {
		// After a read error, the index may lack needed contents, so the segment must stay.
		sw.uses[seg.number] = &segmentUse{segment: seg, pinned: seg.readFailed}
	}

	for _, u := range sw.uploads { // in any order
		for _, x := range u.extents {
			if use := sw.uses[x.segment]; use != nil {
				use.pinned = true
			}
		}
	}

	// A content that ends in the open segment cannot be copied, because the open index would still point to the old chunks.
	for _, e := range sw.openIndex { // in any order
		if e.span > 0 {
			sw.pinSegments(e, sw.open)
		}
	}

	// The marks of damaged instances (see Forget) are dropped when their segments are gone.
	if len(sw.table.segments) > 0 {
		oldest := sw.table.segments[0].number // the open segment may be older, because copies get their own segments
		if sw.open != (segmentID{}) {
			oldest = min(oldest, sw.open.number)
		}
		for id, n := range sw.forgotten { // in any order
			if n.segment < oldest {
				delete(sw.forgotten, id)
			}
		}
	}
}

// setDensity sets how much needed content a segment must have to stay as it is. Mail usually expires in the order of the
// segments, so waiting frees them without a copy. But mail that an operator has purged lies between other mail. So
// while space is short, a segment is also copied if that frees livePercent of a full segment.
func (sw *sweep) setDensity() {
	const spareSegments = 4 // the copied contents must not fill the disk
	free := sw.Stats().Free
	isThorough := free < sw.SpaceShort && free > spareSegments*sw.SegmentSize
	for _, use := range sw.uses { // in any order
		use.denseFrom = use.end * livePercent / 100
		if isThorough {
			use.denseFrom = max(use.denseFrom, use.end-sw.SegmentSize*livePercent/100)
		}
	}
}

// addUpLive adds up the needed content of each segment.
func (sw *sweep) addUpLive(live func(mail.Content) bool) error {
	for _, seg := range sw.table.segments {
		use := sw.uses[seg.number]
		err := sw.eachEntry(seg, sw.cache, func(e entry) error {
			if e.span == 0 && (use.dense || use.pinned) {
				return nil // the answer would not change what happens to a segment
			}

			isNewest, err := sw.isNewestInstance(e, seg.number, sw.cache)
			if err != nil {
				return err
			}
			if !isNewest { // an older instance, or a damaged one
				if _, _, err := sw.find(e.ID); !errors.Is(err, ErrNotFound) {
					return err // without an error, a valid instance is in another segment, so this one is not needed
				}
			}

			sw.stats.Asked++
			if !live(e.Content) {
				return nil
			}
			if isNewest {
				sw.markLive(e, seg.segmentID)
			} else {
				sw.pinSegments(e, seg.segmentID) // the only instance is damaged, but a later attempt to read it may succeed
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// rollDeadSegment closes the open segment if nothing in it is needed, so that the next
// sweep can delete it. Without new mail, nothing else would close it.
func (sw *sweep) rollDeadSegment(live func(mail.Content) bool) {
	sw.mu.RLock()
	number := sw.open.number
	mayClose := sw.openEnd > segmentHeaderLen && len(sw.openIndex) > 0
	entries := slices.Collect(maps.Values(sw.openIndex)) // sorted below
	for _, u := range sw.uploads {                       // in any order
		for _, x := range u.extents {
			mayClose = mayClose && x.segment != number // an unfinished upload needs the segment
		}
	}
	sw.mu.RUnlock()
	if !mayClose {
		return
	}
	sortEntries(entries)
	for _, e := range entries {
		if live(e.Content) {
			return
		}
	}
	sw.stats.Ended = true
	sw.Roll()
}

// Roll closes the open segment in the background, so that sweeps can delete it.
func (s *Store) Roll() {
	// An error means that the store is closed, which ends the segment too.
	_ = s.queue.put(neverWait, &request{roll: true, done: func(error) {}})
}

// Seal is like Roll, but returns when the segment is closed.
func (s *Store) Seal() {
	sealed := make(chan struct{})
	if s.queue.put(neverWait, &request{roll: true, done: func(error) { close(sealed) }}) == nil {
		<-sealed
	}
}

// pinSegments pins all segments that can contain chunks of e.
func (sw *sweep) pinSegments(e entry, at segmentID) {
	for n := at.number - e.span; n <= at.number; n++ {
		if use := sw.uses[n]; use != nil {
			use.pinned = true
		}
	}
}

// markLive counts e as needed in each segment with a part of it.
func (sw *sweep) markLive(e entry, at segmentID) {
	extents, err := sw.readExtents(at, e)
	if err != nil {
		sw.pinSegments(e, at) // the positions of its chunks are unknown
		if d := new(Damage); errors.As(err, &d) {
			sw.stats.Damaged = append(sw.stats.Damaged, d)
		}
		return
	}
	if e.isLarge() {
		endRecord := extent{segment: at.number, off: e.off, length: uint32(e.recordLen() - headerLen)}
		extents = append(extents, endRecord)
	}
	for _, x := range extents {
		if use := sw.uses[x.segment]; use != nil {
			use.markLive(e.ID, headerLen+int64(x.length))
		}
	}
}

func (use *segmentUse) markLive(id mail.ContentID, n int64) {
	use.live += n
	if use.live >= use.denseFrom {
		use.dense, use.ids = true, nil
	}
	if !use.dense && (len(use.ids) == 0 || use.ids[len(use.ids)-1] != id) {
		use.ids = append(use.ids, id)
	}
}

// chooseSegments returns the segments to delete, and those to copy first, sorted by age.
func (sw *sweep) chooseSegments() (dead, sparse []*segmentUse) {
	for _, seg := range sw.table.segments {
		switch use := sw.uses[seg.number]; {
		case use.pinned || use.dense:
		case use.live == 0:
			dead = append(dead, use)
		default:
			sparse = append(sparse, use)
		}
	}
	return dead, sparse
}

// removeSegments deletes segments, after look-ups have stopped using them. If a deleted
// file exists again after a crash, the next sweep deletes it.
func (sw *sweep) removeSegments(uses []*segmentUse) error {
	err := sw.removeFromTable(uses)
	if err != nil {
		return err
	}
	// No later sweep of this process knows these segments, so one failure must not keep the others on the disk.
	for _, use := range uses {
		err = errors.Join(err, sw.removeFiles(use.segment))
	}
	return err
}

// removeFiles deletes the index first, because an index without its segment means damage. A missing file is
// no error: the index may never have been written, and the disk may have lost either file.
func (sw *sweep) removeFiles(seg *segment) error {
	for _, suffix := range []string{indexSuffix, segmentSuffix} {
		if err := sw.FS.Remove(sw.path(seg.segmentID, suffix)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("remove segment %s: %w", seg.segmentID, err)
		}
	}
	sw.stats.Removed++
	sw.stats.Freed += seg.end
	return nil
}

// errRebuilt ends a sweep during which a damaged index was created again. Entries may have other places
// in the new index, so addUpLive may have missed needed contents. The next sweep uses the new index.
var errRebuilt = errors.New("an index was rebuilt during the sweep; will continue in the next sweep")

// removeFromTable removes segments from the table.
func (sw *sweep) removeFromTable(uses []*segmentUse) error {
	sw.rebuilding.Lock() // a rebuild reads a segment before it changes the table
	defer sw.rebuilding.Unlock()
	sw.mu.Lock()
	defer sw.mu.Unlock()
	for _, seg := range sw.table.segments {
		if now := sw.sealed.segment(seg.number); now != nil && now != seg {
			return errRebuilt
		}
	}
	gone := map[uint32]bool{}
	for _, use := range uses {
		gone[use.number] = true
	}
	sw.sealed = sw.sealed.without(gone)
	return nil
}

// copyBatch copies the needed contents of the first segments in uses, about as much as fits
// into one segment. Then it deletes these segments, and returns the remaining segments. So a sweep
// needs little more free space than one segment. It needs more only for large contents,
// which are copied completely even if only their end is in one of the segments.
func (sw *sweep) copyBatch(uses []*segmentUse) ([]*segmentUse, error) {
	count, size := 0, int64(0)
	for count < len(uses) && (count == 0 || size+uses[count].live <= sw.SegmentSize) {
		size += uses[count].live
		count++
	}
	rest := uses[count:]

	c := newCopier(sw.Store)
	var done []*segmentUse
	for _, use := range uses[:count] {
		isComplete := true
		for _, id := range use.ids {
			if _, at, err := sw.find(id); err == nil && sw.uses[at.number] == nil {
				continue // copied with another segment
			}

			if c.file != nil && c.file.end >= sw.SegmentSize {
				if err := sw.sealCopied(c); err != nil {
					return rest, err
				}
				c = newCopier(sw.Store)
			}

			d := new(Damage)
			switch err := c.copyContent(id); {
			case errors.Is(err, ErrNotFound): // marked as damaged meanwhile (Forget); this may be the last instance
				isComplete = false
			case errors.As(err, &d):
				isComplete = false
				sw.Logger.Error("content is corrupt but still needed, keeping its segment",
					"content", id, "segment", use.number, "error", err)
				sw.stats.Damaged = append(sw.stats.Damaged, d)
			case err != nil:
				return rest, errors.Join(err, c.discard())
			}
		}
		if isComplete {
			done = append(done, use)
		}
	}

	if err := sw.sealCopied(c); err != nil {
		return rest, err
	}
	return rest, sw.removeSegments(done)
}

func (sw *sweep) sealCopied(c *copier) error {
	if err := c.seal(); err != nil {
		return err
	}
	sw.stats.Copied += len(c.entries)
	return nil
}
