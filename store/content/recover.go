package content

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"

	"mailraft/internal/mail"
)

// This file opens the store after a stop or a crash, and repairs damaged indexes. Both read the records
// of a segment to find out which contents, the bytes of messages, are intact.
//
// A segment is a file to which records are appended (record.go has the format):
//
//	segment:  header | record | record | ...
//	record:   marker, checksums, synced offset | data
//
// A small content is one record. A large content is several chunk records, which may lie in several segments, and an
// end record with their positions. When a segment is full, it is sealed: it gets no more records, and an index file
// is written with one entry for each content.
//
// An invalid record has one of two causes. A crash may have interrupted its write. That is harmless,
// because the content was never acknowledged. Or the disk has damaged it, and the content must be
// fetched from another member. To tell the causes apart, each record stores how far the segment was
// synced when the record was written. The highest of these offsets is called the proof: an invalid
// record before the proof was durable once, so it is damage.

// loadSegments opens the directory, and makes all its segments known as sealed. Of a segment with an index, it reads
// only the end of the index. A segment without an index was being written when the process ended. Its records are
// recovered and synced, and it gets an index. Nothing is appended to it.
func (s *Store) loadSegments() error {
	if !s.ReadOnly {
		if err := s.prepareDir(); err != nil {
			return err
		}
	}

	files, err := s.FS.List(s.Dir)
	if err != nil {
		return err
	}

	slices.Sort(files)
	hasSegment := map[segmentID]bool{}
	for _, f := range files {
		if segID, suffix, ok := parseName(f); ok && suffix == segmentSuffix {
			hasSegment[segID] = true
		}
	}

	var segments []*segment
	for _, f := range files {
		segID, suffix, ok := parseName(f)
		isUnfinishedIndex := suffix == newSuffix
		isOrphanedIndex := suffix == indexSuffix && !hasSegment[segID]

		switch {
		case !ok: // not a file of a segment
		case suffix == segmentSuffix:
			seg, err := s.loadSegment(segID)
			if err != nil {
				return err
			}
			s.newest = segID.number
			segments = append(segments, seg)
		case s.ReadOnly: // nothing may be removed
		case isUnfinishedIndex || isOrphanedIndex:
			if isOrphanedIndex {
				s.reportDamage("content segment is missing, but its index exists", "segment", segID.number)
			}
			if err := s.FS.Remove(s.FS.PathJoin(s.Dir, f)); err != nil {
				return err
			}
		}
	}
	s.sealed = newTable(segments)
	return nil
}

// prepareDir creates and locks the directory.
func (s *Store) prepareDir() (err error) {
	if err := s.FS.MkdirAll(s.Dir, 0o700); err != nil {
		return err
	}
	if err := s.syncDir(s.FS.PathDir(s.Dir)); err != nil {
		return err
	}
	if s.lock, err = s.FS.Lock(s.FS.PathJoin(s.Dir, "LOCK")); err != nil {
		return fmt.Errorf("content store is in use by another process: %w", err)
	}
	return nil
}

// loadSegment loads the index of a segment. If the index is missing or damaged, it is created from the records.
func (s *Store) loadSegment(segID segmentID) (*segment, error) {
	seg, indexErr := s.loadIndex(segID)

	// An index is only valid if the segment is as long as the index says.
	if indexErr == nil {
		info, err := s.FS.Stat(s.path(segID, segmentSuffix))
		switch {
		case isUnreadable(err):
			s.reportDamage("content segment is unreadable", "segment", segID.number, "error", err)
			return seg, nil // the index tells which contents are damaged
		case err != nil:
			return nil, err
		case info.Size() >= seg.end:
			return seg, nil
		}
		indexErr = fmt.Errorf("segment is %d bytes, expected %d", info.Size(), seg.end)
	}

	switch {
	case errors.Is(indexErr, errVersion): // another version of the program has written the index, so it must stay
		return nil, indexErr
	case errors.Is(indexErr, fs.ErrNotExist): // no damage: the segment was still open when the process ended
	default:
		s.reportDamage("content segment index is corrupt, scanning the records instead",
			"segment", segID.number, "error", indexErr)
	}

	seg, err := s.recoverSegment(segID)
	if err != nil {
		return nil, err
	}
	return seg, s.saveIndex(seg)
}

// rebuildIndex creates the index of a segment again from its records, after reading the index has
// failed with the error cause. It returns the segment with the new index, or nil if the segment was
// deleted meanwhile. It returns cause if this error does not indicate damage, for example if there are
// too many open files.
func (s *Store) rebuildIndex(bad *segment, cause error) (*segment, error) {
	s.rebuilding.Lock()
	defer s.rebuilding.Unlock()

	s.mu.RLock()
	current := s.sealed.segment(bad.number)
	s.mu.RUnlock()
	if current != bad {
		return current, nil // another goroutine has rebuilt the index, or a sweep has deleted the segment
	}

	cannotBeOpened := errors.Is(cause, fs.ErrNotExist) || isUnreadable(cause)
	isDamage := cannotBeOpened || errors.Is(cause, errRecord) || errors.Is(cause, errRead)
	if !isDamage {
		return nil, cause
	}
	s.Logger.Error("content segment index is corrupt, scanning the records instead",
		"segment", bad.number, "error", cause)

	seg, err := s.recoverSegment(bad.segmentID)
	if errors.Is(err, fs.ErrNotExist) { // the segment is gone too, and all its contents are missing
		seg, err = newSegment(bad.segmentID, segmentHeaderLen, nil), nil
	}
	if err != nil {
		return nil, err
	}

	// A higher Stats.Damages makes the member search for missing contents. That search must see the
	// new index, so the count rises last. The new index is not written to disk: if the process ends
	// before the search, the damage must be found again.
	defer s.damages.Add(1)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sealed.segment(bad.number) != bad { // a sweep has deleted the segment meanwhile
		return nil, nil
	}
	s.sealed = s.sealed.with(seg)
	return seg, nil
}

// gap is a part of a segment without a valid record.
type gap struct{ from, to int64 }

// scan is the result of reading a complete segment.
type scan struct {
	entries []entry // the index of the intact contents
	gaps    []gap
	size    int64            // of the file
	end     int64            // end of the last valid record
	proof   int64            // everything before this offset was synced once
	lost    []mail.ContentID // contents with missing or damaged chunks
}

// recoverSegment reads all records of a segment, reports damage, and syncs the valid
// records.
func (s *Store) recoverSegment(segID segmentID) (*segment, error) {
	open := s.FS.OpenReadWrite
	if s.ReadOnly {
		open = func(path string, _ vfs.DiskWriteCategory, o ...vfs.OpenOption) (vfs.File, error) {
			return s.FS.Open(path, o...)
		}
	}
	f, err := open(s.path(segID, segmentSuffix), vfs.WriteCategoryUnspecified)
	if isUnreadable(err) { // all its contents are missing, but the file stays, because the next start may read it
		s.reportDamage("content segment is unreadable", "segment", segID.number, "error", err)
		seg := newSegment(segID, segmentHeaderLen, nil)
		seg.readFailed = true
		return seg, nil
	}
	if err != nil {
		return nil, fmt.Errorf("open segment %s: %w", segID, err)
	}
	defer f.Close()

	// A read error may be temporary, and makes contents look missing. readFailed keeps such a segment from being deleted.
	watched := &readWatcher{File: f}
	scanned, err := scanSegment(watched, segID)
	if err != nil {
		return nil, fmt.Errorf("scan segment %s: %w", segID, err)
	}

	for _, gap := range scanned.gaps {
		// Before the proof, everything was durable, so a gap is damage. After it, a write
		// was interrupted by a crash, and was never acknowledged.
		if gap.from < scanned.proof {
			s.reportDamage("content segment is corrupt", "segment", segID.number, "from", gap.from, "to", gap.to)
		} else {
			s.Logger.Info("content segment ends with an incomplete, unacknowledged record",
				"segment", segID.number, "from", gap.from, "to", gap.to)
		}
	}
	if len(scanned.lost) > 0 {
		s.Logger.Warn("skipping content with missing or corrupt records",
			"segment", segID.number, "contents", scanned.lost)
	}

	if !s.ReadOnly {
		if err := s.rewriteUnproven(f, segID, scanned); err != nil {
			s.fail(err)
			return nil, err
		}
	}

	seg := newSegment(segID, scanned.end, scanned.entries)
	seg.readFailed = watched.failed
	return seg, nil
}

// readWatcher notes whether a read has failed.
type readWatcher struct {
	vfs.File
	failed bool
}

func (f *readWatcher) ReadAt(b []byte, off int64) (int, error) {
	n, err := f.File.ReadAt(b, off)
	if err != nil && !errors.Is(err, io.EOF) {
		f.failed = true
	}
	return n, err
}

// rewriteUnproven writes everything after the proof to the same place again, and syncs it.
// A sync alone is not enough: if a sync of the last process has failed, the kernel may return data
// that is not on the disk, and will not write it. This data would be lost in the next power failure.
func (s *Store) rewriteUnproven(f vfs.File, segID segmentID, scanned scan) error {
	from := scanned.proof
	if from <= segmentHeaderLen {
		from = 0 // no record is proven, so the header of the segment is written again too
	}

	end := min(scanned.end, scanned.size)
	b := make([]byte, min(rewriteBufferLen, max(0, end-from)))
	for off := from; off < end; {
		k, err := f.ReadAt(b[:min(int64(len(b)), end-off)], off)
		if k == 0 && err != nil { // skip the part that the disk cannot read
			off += sectorLen
			continue
		}
		if _, err := f.WriteAt(b[:k], off); err != nil {
			return fmt.Errorf("write segment %s at %d: %w", segID, off, err)
		}
		off += int64(k)
	}

	if err := f.SyncData(); err != nil {
		return fmt.Errorf("sync segment %s: %w", segID, err)
	}
	return nil
}

const (
	sectorLen        = 4096     // bytes that are skipped if the disk cannot read them
	rewriteBufferLen = 1 << 20  // bytes that rewriteUnproven writes at once
	searchWindowLen  = 64 << 10 // bytes that findRecord searches at once
)

// scanSegment reads all records of a segment. After an invalid one it searches for the next
// valid one.
func scanSegment(f vfs.File, segID segmentID) (scan, error) {
	st, err := f.Stat()
	if err != nil {
		return scan{}, err
	}
	scanned := scan{size: st.Size(), end: segmentHeaderLen}

	// A damaged header is only a gap, because the name of the file has the number and the marker too.
	b := make([]byte, headerLen+chunkMax) // room for the largest record
	k, _ := f.ReadAt(b[:segmentHeaderLen], 0)
	number, marker, err := decodeSegmentHeader(b[:k])
	if errors.Is(err, errVersion) {
		return scan{}, err
	}
	matchesName := number == segID.number && marker == segID.marker
	if err != nil || !matchesName {
		scanned.gaps = append(scanned.gaps, gap{from: 0, to: segmentHeaderLen})
	}

	chunks := map[uint32]extent{} // chunk records by their offset
	for off := int64(segmentHeaderLen); off < scanned.size; {
		h, ok := readAnyRecord(f, segID, off, b)
		if !ok {
			next := findRecord(f, segID, off+1, scanned.size, b)
			scanned.gaps = append(scanned.gaps, gap{from: off, to: next})
			off = next
			continue
		}

		scanned.proof = max(scanned.proof, int64(h.synced))
		scanned.addRecord(segID, h, uint32(off), b, chunks)
		off += headerLen + int64(h.length)
		scanned.end = off
	}
	return scanned, nil
}

// addRecord adds the valid record at off to the scan. b has its bytes. A small content gets an index entry at once.
// The chunks of a large content are collected in chunks, until its end record lists their positions (extents). It gets an
// entry only if all its chunks exist. Chunks in earlier segments need no check, because they were synced before this
// segment was created.
func (s *scan) addRecord(segID segmentID, h header, off uint32, b []byte, chunks map[uint32]extent) {
	e := entry{Content: h.content, off: off}
	switch h.kind {
	case kindChunk:
		chunks[off] = extent{segment: segID.number, off: off, length: h.length}
		return
	case kindEnd:
		extents, err := decodeExtents(b[headerLen:headerLen+int(h.length)], h.content.Size)
		if err != nil || extents[0].segment > segID.number { // no chunk can be written after its end record
			return
		}
		for _, x := range extents {
			if x.segment == segID.number && chunks[x.off] != x {
				s.lost = append(s.lost, h.content.ID)
				return
			}
		}
		e.span = segID.number - extents[0].segment // so many segments before this one have a part of the content
	}
	s.entries = append(s.entries, e)
}

// readAnyRecord reads the record at off into b, and returns its header and whether it is
// valid.
func readAnyRecord(f vfs.File, segID segmentID, off int64, b []byte) (header, bool) {
	if _, err := f.ReadAt(b[:headerLen], off); err != nil {
		return header{}, false
	}
	h, err := decodeHeader(b[:headerLen], segID.marker, uint32(off))
	if err != nil {
		return header{}, false
	}
	h, err = readRecord(f, segID, uint32(off), b[:headerLen+int(h.length)])
	return h, err == nil
}

// findRecord returns the offset of the next valid record at or after off, or size if there
// is none. It searches for the marker, the secret number with which each record of the segment begins.
// Senders do not know the marker, so bytes of mail cannot be mistaken for a record.
func findRecord(f vfs.File, segID segmentID, off, size int64, b []byte) int64 {
	var marker [8]byte
	binary.LittleEndian.PutUint64(marker[:], segID.marker)
	window := make([]byte, searchWindowLen)

	for off < size {
		k, err := f.ReadAt(window[:min(int64(len(window)), size-off)], off)
		if k == 0 && err != nil { // skip the part that the disk cannot read
			off += sectorLen
			continue
		}

		// Try each place in the window that has the marker.
		at := 0
		for {
			i := bytes.Index(window[at:k], marker[:])
			if i < 0 {
				break
			}
			at += i
			if _, ok := readAnyRecord(f, segID, off+int64(at), b); ok {
				return off + int64(at)
			}
			at++
		}

		switch {
		case err != nil && off+int64(k) < size: // the read has failed in the window; the next one skips that place
			off += int64(k)
		case k < len(marker): // the rest of the file is too short for a record
			return size
		default: // the windows overlap, because a marker may lie across their border
			off += int64(k - len(marker) + 1)
		}
	}
	return size
}
