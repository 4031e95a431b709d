package content

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"

	"mailraft/internal/mail"
)

// A sweep is the store's garbage collector. Segments are append-only, so space
// can only be reclaimed by deleting a whole segment. The sweep totals the live
// (still needed) bytes in each sealed segment and classifies it:
//
//   - A dead segment has no live blobs, and is deleted.
//   - A sparse segment has little live data. Its live blobs are copied
//     elsewhere, and then it's deleted.
//   - A dense segment has enough live data to be left alone.
//   - A pinned segment must be kept regardless, for example because it holds
//     part of an unfinished upload.
//
// A large blob's chunks can span several segments. It's only indexed in the
// last one, but counts as live in all of them.

// livePercent is the percentage of live data below which a segment is
// compacted. See setDensityThresholds for the rule when disk space is low.
const livePercent = 20

// SweepStats describes what a sweep did.
type SweepStats struct {
	Queried int   // calls to live for blobs in sealed segments
	Removed int   // segments deleted
	Freed   int64 // total bytes in the deleted segments
	Copied  int   // blobs copied
	Rolled  bool  // the open segment had no live blobs and is being sealed, so the next sweep can delete it
	// Damaged lists live blobs that couldn't be copied because they're corrupt.
	// Their segments are kept. The caller should pass each to Forget and fetch
	// the blob again.
	Damaged []*Damage
}

// segmentUse tracks how much of a segment is live.
type segmentUse struct {
	*segment
	pinned         bool             // must not be deleted
	live           int64            // live bytes
	dense          bool             // live has reached denseThreshold, so the segment is kept
	denseThreshold int64            // in bytes
	ids            []mail.ContentID // live blobs; nil once dense is set
}

// sweep holds the state for one call to Sweep.
type sweep struct {
	*Store
	table table                  // the sealed segments when the sweep started
	uses  map[uint32]*segmentUse // keyed by segment number
	cache blockCache
	stats SweepStats
}

// Sweep reclaims disk space. It deletes sealed segments that have no live
// blobs, and compacts those that have little live data. Blobs can be read and
// written during a sweep, but only one sweep runs at a time.
//
// live reports whether a blob is still needed. Once it returns false for a
// blob, that blob must never be needed again. It is called for the oldest
// segment first, and without holding any lock that would block reads or writes.
//
// flush must sync the state that live's results were based on. Otherwise, a
// crash could resurrect a message whose content has been deleted. Nothing is
// deleted until flush has succeeded.
func (s *Store) Sweep(live func(mail.Content) bool, flush func() error) (SweepStats, error) {
	s.sweeping.Lock()
	defer s.sweeping.Unlock()
	if err := s.failed(); err != nil {
		return SweepStats{}, err
	}

	// Decide which segments to delete or compact.
	sw := &sweep{Store: s, uses: map[uint32]*segmentUse{}, cache: blockCache{}}
	sw.pinUploads()
	sw.setDensityThresholds()
	if err := sw.tallyLive(live); err != nil {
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

// pinUploads takes a snapshot of the sealed segments, and atomically pins those
// that hold chunks of open uploads. An upload that commits during the sweep
// therefore stays pinned, and later uploads only write to segments outside the
// snapshot.
func (sw *sweep) pinUploads() {
	sw.mu.Lock()
	defer sw.mu.Unlock()
	sw.table = sw.sealed
	for _, seg := range sw.table.segments {
		// After a read error, the index may be missing live blobs, so keep the segment.
		sw.uses[seg.number] = &segmentUse{segment: seg, pinned: seg.readFailed}
	}

	for _, u := range sw.uploads { // order doesn't matter
		for _, x := range u.extents {
			if use := sw.uses[x.segment]; use != nil {
				use.pinned = true
			}
		}
	}

	// A blob that ends in the open segment can't be moved, because the open
	// index would still point to its old chunks.
	for _, e := range sw.openIndex { // order doesn't matter
		if e.span > 0 {
			sw.pinSegments(e, sw.open)
		}
	}

	// Drop Forget's entries for segments that no longer exist.
	if len(sw.table.segments) > 0 {
		oldest := sw.table.segments[0].number // the open segment may be older, since compaction creates its own segments
		if sw.open != (segmentID{}) {
			oldest = min(oldest, sw.open.number)
		}
		for id, n := range sw.forgotten { // order doesn't matter
			if n.segment < oldest {
				delete(sw.forgotten, id)
			}
		}
	}
}

// setDensityThresholds sets how much live data each segment needs in order to
// avoid compaction.
//
// Mail usually expires in segment order, so waiting will normally free a
// segment without any copying. Mail that an administrator has purged, however,
// is scattered among live mail. When disk space is low, we therefore also
// compact a segment if that frees at least livePercent of a full segment.
func (sw *sweep) setDensityThresholds() {
	const spareSegments = 4 // headroom so that the copies don't fill the disk
	free := sw.Stats().Free
	isAggressive := free < sw.LowSpace && free > spareSegments*sw.SegmentSize
	for _, use := range sw.uses { // order doesn't matter
		use.denseThreshold = use.end * livePercent / 100
		if isAggressive {
			use.denseThreshold = max(use.denseThreshold, use.end-sw.SegmentSize*livePercent/100)
		}
	}
}

// tallyLive totals the live bytes in each segment.
func (sw *sweep) tallyLive(live func(mail.Content) bool) error {
	for _, seg := range sw.table.segments {
		use := sw.uses[seg.number]
		err := sw.eachEntry(seg, sw.cache, func(e entry) error {
			if e.span == 0 && (use.dense || use.pinned) {
				return nil // the segment is kept whether or not this blob is live
			}

			isNewest, err := sw.isNewestInstance(e, seg.number, sw.cache)
			if err != nil {
				return err
			}
			if !isNewest { // superseded or corrupt
				if _, _, err := sw.find(e.ID); !errors.Is(err, ErrNotFound) {
					return err // a nil error means that another segment has a valid instance, so skip this one
				}
			}

			sw.stats.Queried++
			if !live(e.Content) {
				return nil
			}
			if isNewest {
				sw.markLive(e, seg.segmentID)
			} else {
				sw.pinSegments(e, seg.segmentID) // keep the only instance, since it may become readable again
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// rollDeadSegment seals the open segment if none of its blobs are live, so that
// the next sweep can delete it. On an idle member, the segment would otherwise
// never fill up.
func (sw *sweep) rollDeadSegment(live func(mail.Content) bool) {
	sw.mu.RLock()
	number := sw.open.number
	mayClose := sw.openEnd > segmentHeaderLen && len(sw.openIndex) > 0
	entries := slices.Collect(maps.Values(sw.openIndex)) // sorted below
	for _, u := range sw.uploads {                       // order doesn't matter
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
	sw.stats.Rolled = true
	sw.Roll()
}

// Roll seals the open segment in the background, making it eligible for sweeps.
func (s *Store) Roll() {
	// This only fails if the store has stopped, which also closes the segment.
	_ = s.queue.put(neverWait, &request{roll: true, done: func(error) {}})
}

// Seal is like Roll, but waits until the segment has been sealed.
func (s *Store) Seal() {
	sealed := make(chan struct{})
	if s.queue.put(neverWait, &request{roll: true, done: func(error) { close(sealed) }}) == nil {
		<-sealed
	}
}

// pinSegments pins every segment that might hold part of e, whose last record
// is in segment at.
func (sw *sweep) pinSegments(e entry, at segmentID) {
	for n := at.number - e.span; n <= at.number; n++ {
		if use := sw.uses[n]; use != nil {
			use.pinned = true
		}
	}
}

// markLive counts e as live in every segment that holds part of it.
func (sw *sweep) markLive(e entry, at segmentID) {
	extents, err := sw.readExtents(at, e)
	if err != nil {
		sw.pinSegments(e, at) // we don't know where its chunks are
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
	if use.live >= use.denseThreshold {
		use.dense, use.ids = true, nil
	}
	if !use.dense && (len(use.ids) == 0 || use.ids[len(use.ids)-1] != id) {
		use.ids = append(use.ids, id)
	}
}

// chooseSegments returns the segments to delete and the segments to compact,
// oldest first.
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

// removeSegments hides the segments from lookups, then deletes their files. If
// a file reappears after a crash, the next sweep deletes it again.
func (sw *sweep) removeSegments(uses []*segmentUse) error {
	err := sw.removeFromTable(uses)
	if err != nil {
		return err
	}
	// Continue after an error. These segments are no longer in the table, so no
	// sweep will retry them until a restart.
	for _, use := range uses {
		err = errors.Join(err, sw.removeFiles(use.segment))
	}
	return err
}

// removeFiles deletes a segment and its index. The index goes first, because
// recovery treats an index without a segment as data loss. Missing files are
// ignored, since the index may never have been written and the disk may have
// lost either file.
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

// errRebuilt aborts a sweep if an index was rebuilt while it was running.
// The sweep's totals may be based on the old index, which can list different
// blobs. The next sweep uses the new index.
var errRebuilt = errors.New("an index was rebuilt during the sweep; will continue in the next sweep")

// removeFromTable removes the segments from the sealed table. If any index has
// been rebuilt since the sweep started, it returns errRebuilt instead.
func (sw *sweep) removeFromTable(uses []*segmentUse) error {
	sw.rebuilding.Lock() // wait for any rebuild that hasn't updated the table yet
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

// copyBatch compacts the first few segments in uses and returns the rest. It
// copies about one segment's worth of live data and then deletes the sources,
// so a sweep needs little more than one segment of free space. Large blobs can
// exceed that, because they're copied in full even if only their end is in the
// batch.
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
				continue // already copied as part of another segment
			}

			if c.file != nil && c.file.end >= sw.SegmentSize {
				if err := sw.sealCopied(c); err != nil {
					return rest, err
				}
				c = newCopier(sw.Store)
			}

			d := new(Damage)
			switch err := c.copyContent(id); {
			case errors.Is(err, ErrNotFound): // invalidated by Forget during the sweep; this may be the only instance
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
