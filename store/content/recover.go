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

// This file implements crash recovery and index rebuilds. Both scan a segment's
// records (see record.go) to determine which blobs are intact.
//
// An invalid record has two possible causes. It may be a torn write from a
// crash, which is harmless because the blob was never acknowledged. Or it may
// be corruption, in which case the blob has to be fetched from another member.
//
// To distinguish them, each record stores how far the segment had been synced
// when the record was written. The highest such offset in a segment is called
// its proof, because it proves that everything before it was once durable. For
// example, if a valid record says that 8,000 bytes had been synced, an invalid
// record at offset 5,000 must be corruption. One at offset 9,000 is assumed to
// be a torn write.

// loadSegments loads every segment in the directory as a sealed segment, and
// removes leftover index files. A segment without an index was still open when
// the last process exited, so it's recovered, synced and indexed. It is never
// appended to again.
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

	// Names start with a fixed-width segment number, so this puts the oldest first.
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
		isUnfinishedIndex := suffix == tmpIndexSuffix
		isOrphanedIndex := suffix == indexSuffix && !hasSegment[segID]

		switch {
		case !ok: // unrelated file
		case suffix == segmentSuffix:
			seg, err := s.loadSegment(segID)
			if err != nil {
				return err
			}
			s.newestSegment = segID.number
			segments = append(segments, seg)
		case s.ReadOnly: // don't remove anything
		case isUnfinishedIndex || isOrphanedIndex:
			if isOrphanedIndex {
				s.reportCorruption("content segment is missing, but its index exists", "segment", segID.number)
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

// loadSegment loads a segment's index. If the index is missing or corrupt, it's
// rebuilt from the records and, if possible, saved. A segment file that can't
// be accessed because of disk damage (isUnreadable) is reported as corruption
// rather than an error, so that the other segments remain usable.
func (s *Store) loadSegment(segID segmentID) (*segment, error) {
	seg, indexErr := s.loadIndex(segID)

	// Don't trust the index if the segment has been truncated.
	if indexErr == nil {
		info, err := s.FS.Stat(s.path(segID, segmentSuffix))
		switch {
		case isUnreadable(err):
			s.reportCorruption("content segment is unreadable", "segment", segID.number, "error", err)
			return seg, nil // keep the index so that we know which blobs are affected
		case err != nil:
			return nil, err
		case info.Size() >= seg.end:
			return seg, nil
		}
		indexErr = fmt.Errorf("segment is %d bytes, expected %d", info.Size(), seg.end)
	}

	switch {
	case errors.Is(indexErr, errVersion): // don't overwrite an index written by another version
		return nil, indexErr
	case errors.Is(indexErr, fs.ErrNotExist): // expected if the segment was open when the last process exited
	default:
		s.reportCorruption("content segment index is corrupt, scanning the records instead",
			"segment", segID.number, "error", indexErr)
	}

	seg, err := s.recoverSegment(segID)
	if err != nil {
		return nil, err
	}
	return seg, s.saveIndex(seg)
}

// rebuildIndex is called when a read of bad's index fails with cause, after the
// store has been opened. It rebuilds the index in memory from the records, and
// returns the replacement segment, or nil if a sweep has since deleted the
// segment. If cause doesn't indicate corruption (too many open files, for
// example), rebuildIndex just returns cause.
func (s *Store) rebuildIndex(bad *segment, cause error) (*segment, error) {
	s.rebuilding.Lock()
	defer s.rebuilding.Unlock()

	s.mu.RLock()
	current := s.sealed.segment(bad.number)
	s.mu.RUnlock()
	if current != bad {
		return current, nil // already rebuilt by another goroutine, or deleted by a sweep
	}

	cannotBeOpened := errors.Is(cause, fs.ErrNotExist) || isUnreadable(cause)
	isDamage := cannotBeOpened || errors.Is(cause, errMalformed) || errors.Is(cause, errIndexRead)
	if !isDamage {
		return nil, cause
	}
	s.Logger.Error("content segment index is corrupt, scanning the records instead",
		"segment", bad.number, "error", cause)

	seg, err := s.recoverSegment(bad.segmentID)
	if errors.Is(err, fs.ErrNotExist) { // the segment file is gone too, so substitute an empty segment
		seg, err = newSegment(bad.segmentID, segmentHeaderLen, nil), nil
	}
	if err != nil {
		return nil, err
	}

	// When the member sees Stats.Corruptions increase, it checks which blobs
	// it's now missing. That check must see the new index, so increment the
	// counter last.
	//
	// We deliberately leave the corrupt index file on disk. If the process
	// exits before the check, the next process has to detect the corruption
	// again.
	defer s.corruptions.Add(1)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sealed.segment(bad.number) != bad { // deleted by a sweep during the rebuild
		return nil, nil
	}
	s.sealed = s.sealed.with(seg)
	return seg, nil
}

// gap is a byte range in a segment that contains no valid record.
type gap struct{ from, to int64 }

// scanResult is the result of scanning an entire segment.
type scanResult struct {
	entries []entry // index entries for the intact blobs
	gaps    []gap
	size    int64 // file size in bytes
	// end is the offset just past the last valid record. It's at least
	// segmentHeaderLen, even if the file is shorter.
	end   int64
	proof int64            // highest synced offset in any valid record; everything before it was once durable
	lost  []mail.ContentID // large blobs with a valid end record, but a chunk that falls in one of the gaps
}

// recoverSegment scans a segment, reports any corruption and returns an
// in-memory index. Unless the store is read-only, it also makes the valid
// records durable.
func (s *Store) recoverSegment(segID segmentID) (*segment, error) {
	open := s.FS.OpenReadWrite
	if s.ReadOnly {
		open = func(path string, _ vfs.DiskWriteCategory, o ...vfs.OpenOption) (vfs.File, error) {
			return s.FS.Open(path, o...)
		}
	}
	f, err := open(s.path(segID, segmentSuffix), vfs.WriteCategoryUnspecified)
	if isUnreadable(err) { // treat its blobs as missing, but keep the file in case it's readable after a restart
		s.reportCorruption("content segment is unreadable", "segment", segID.number, "error", err)
		seg := newSegment(segID, segmentHeaderLen, nil)
		seg.readFailed = true
		return seg, nil
	}
	if err != nil {
		return nil, fmt.Errorf("open segment %s: %w", segID, err)
	}
	defer f.Close()

	// A transient read error makes blobs look missing. Watch for errors so that
	// we can set readFailed, which stops sweeps from deleting the segment.
	watched := &readWatcher{File: f}
	scanned, err := scanSegment(watched, segID)
	if err != nil {
		return nil, fmt.Errorf("scan segment %s: %w", segID, err)
	}

	for _, gap := range scanned.gaps {
		if gap.from < scanned.proof {
			s.reportCorruption("content segment is corrupt", "segment", segID.number, "from", gap.from, "to", gap.to)
		} else {
			s.Logger.Info("content segment ends with padding or an incomplete, unacknowledged record",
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

// readWatcher wraps a file and records whether any ReadAt call has failed.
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

// rewriteUnproven makes the records after scanned.proof durable, by rewriting
// them in place and syncing. Syncing alone isn't enough. If a sync failed in
// the previous process, the page cache may hold data that isn't on disk and
// that the kernel will never write back, so the next power failure would lose
// it.
func (s *Store) rewriteUnproven(f vfs.File, segID segmentID, scanned scanResult) error {
	from := scanned.proof
	if from <= segmentHeaderLen {
		from = 0 // no record is known to be synced, so rewrite the segment header too
	}

	end := min(scanned.end, scanned.size)
	b := make([]byte, min(rewriteBufferLen, max(0, end-from)))
	for off := from; off < end; {
		k, err := f.ReadAt(b[:min(int64(len(b)), end-off)], off)
		if k == 0 && err != nil { // skip the unreadable sector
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
	sectorLen        = 4096     // bytes to skip after a read error
	rewriteBufferLen = 1 << 20  // bytes per write in rewriteUnproven
	searchWindowLen  = 64 << 10 // bytes per read in findRecord
)

// scanSegment reads every record in a segment. After an invalid record, it
// resumes at the next valid one.
func scanSegment(f vfs.File, segID segmentID) (scanResult, error) {
	st, err := f.Stat()
	if err != nil {
		return scanResult{}, err
	}
	scanned := scanResult{size: st.Size(), end: segmentHeaderLen}

	// A corrupt header isn't fatal, because the file name also contains the
	// number and marker.
	b := make([]byte, headerLen+maxChunk) // fits the largest record
	k, _ := f.ReadAt(b[:segmentHeaderLen], 0)
	number, marker, err := decodeSegmentHeader(b[:k])
	if errors.Is(err, errVersion) {
		return scanResult{}, err
	}
	matchesName := number == segID.number && marker == segID.marker
	if err != nil || !matchesName {
		scanned.gaps = append(scanned.gaps, gap{from: 0, to: segmentHeaderLen})
	}

	chunks := map[uint32]extent{} // chunks seen so far, keyed by offset
	for off := int64(segmentHeaderLen); off < scanned.size; {
		h, ok := readAnyRecord(f, segID, off, b)
		if !ok {
			next := findRecord(f, segID, off+1, scanned.size, b)
			scanned.gaps = append(scanned.gaps, gap{from: off, to: next})
			off = next
			continue
		}

		scanned.proof = max(scanned.proof, int64(h.syncedEnd))
		scanned.addRecord(segID, h, uint32(off), b, chunks)
		off += headerLen + int64(h.length)
		scanned.end = off
	}
	return scanned, nil
}

// addRecord adds the valid record in b, found at offset off, to the scan. A
// small blob is indexed immediately. A large blob's chunks are collected in
// chunks, and the blob is indexed when its end record is reached, provided none
// are missing. Chunks in earlier segments aren't checked, because they were
// synced before this segment was created.
func (s *scanResult) addRecord(segID segmentID, h header, off uint32, b []byte, chunks map[uint32]extent) {
	e := entry{Content: h.content, off: off}
	switch h.kind {
	case kindChunk:
		chunks[off] = extent{segment: segID.number, off: off, length: h.length}
		return
	case kindEnd:
		extents, err := decodeExtents(b[headerLen:headerLen+int(h.length)], h.content.Size)
		if err != nil || oldestSegment(extents) > segID.number { // chunks can't come after their end record
			return
		}
		for _, x := range extents {
			if x.segment == segID.number && chunks[x.off] != x {
				s.lost = append(s.lost, h.content.ID)
				return
			}
		}
		e.segmentsBack = segID.number - oldestSegment(extents)
	}
	s.entries = append(s.entries, e)
}

// readAnyRecord reads a record of unknown length at off into b. It returns the
// header and reports whether the record is valid.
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

// findRecord returns the offset of the first valid record at or after off, or
// size if there is none. It searches for the segment's marker, which is secret,
// so a sender can't make message data look like a record. b is scratch space
// and must fit the largest record.
func findRecord(f vfs.File, segID segmentID, off, size int64, b []byte) int64 {
	var marker [8]byte
	binary.LittleEndian.PutUint64(marker[:], segID.marker)
	window := make([]byte, searchWindowLen)

	for off < size {
		k, err := f.ReadAt(window[:min(int64(len(window)), size-off)], off)
		if k == 0 && err != nil { // skip the unreadable sector
			off += sectorLen
			continue
		}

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
		case err != nil && off+int64(k) < size: // partial read; the next iteration skips the bad sector
			off += int64(k)
		case k < len(marker): // too little is left to hold a record
			return size
		default: // overlap the windows in case a marker straddles them
			off += int64(k - len(marker) + 1)
		}
	}
	return size
}
