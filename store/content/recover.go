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

// loadSegments opens the directory. It reads only the ends of the indexes. A segment
// without an index was open when the process ended. Its records are recovered and synced,
// and it gets an index. Nothing is appended to it.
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
	have := map[segmentID]bool{}
	for _, f := range files {
		if n, suffix, ok := parseName(f); ok && suffix == segmentSuffix {
			have[n] = true
		}
	}
	var gs []*segment
	for _, f := range files {
		n, suffix, ok := parseName(f)
		switch {
		case !ok:
		case suffix == segmentSuffix:
			g, err := s.loadSegment(n)
			if err != nil {
				return err
			}
			s.next = n.number
			gs = append(gs, g)
		case s.ReadOnly:
		case suffix == newSuffix || suffix == indexSuffix && !have[n]:
			if suffix == indexSuffix {
				s.reportDamage("a content segment is missing, but its index exists", "segment", n.number)
			}
			if err := s.FS.Remove(s.FS.PathJoin(s.Dir, f)); err != nil {
				return err
			}
		}
	}
	s.sealed = newTable(gs)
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
		return fmt.Errorf("another process uses the content store: %w", err)
	}
	return nil
}

// loadSegment loads the index of a segment, or creates it from the records.
func (s *Store) loadSegment(n segmentID) (*segment, error) {
	g, err := s.loadIndex(n)
	if err == nil {
		st, e := s.FS.Stat(s.path(n, segmentSuffix))
		if e != nil {
			return nil, e
		}
		if st.Size() >= g.end {
			return g, nil
		}
		err = fmt.Errorf("segment has %d bytes of %d", st.Size(), g.end)
	}
	if errors.Is(err, errVersion) {
		return nil, err
	}
	if !errors.Is(err, fs.ErrNotExist) {
		s.reportDamage("the index of a content segment is damaged, using the records instead", "segment", n.number, "error", err)
	}
	g, err = s.recoverSegment(n)
	if err != nil {
		return nil, err
	}
	return g, s.saveIndex(g)
}

// rebuildIndex creates an index again after reading it has failed with the error why. It
// returns the segment, or nil if it was deleted meanwhile. It returns why if this error
// does not indicate damage, for example if there are too many open files.
func (s *Store) rebuildIndex(bad *segment, why error) (*segment, error) {
	s.rebuilding.Lock()
	defer s.rebuilding.Unlock()
	s.mu.RLock()
	now := s.sealed.segment(bad.number)
	s.mu.RUnlock()
	if now != bad {
		return now, nil
	}
	if !errors.Is(why, errRecord) && !errors.Is(why, fs.ErrNotExist) && !errors.Is(why, errRead) {
		return nil, why
	}
	s.Logger.Error("the index of a content segment is damaged, using the records instead", "segment", bad.number, "error", why)
	g, err := s.recoverSegment(bad.segmentID)
	if err != nil {
		return nil, err
	}
	// The count makes the caller search for missing contents, which must find the new
	// index. It is not written to disk. So if the process ends before the search, the
	// next Open finds the damage again.
	defer s.damages.Add(1)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sealed.segment(bad.number) != bad {
		return nil, nil
	}
	s.sealed = s.sealed.with(g)
	return g, nil
}

// gap is a part of a segment without a valid record.
type gap struct{ from, to int64 }

// scan is the result of reading a complete segment.
type scan struct {
	entries []entry
	gaps    []gap
	size    int64            // of the file
	end     int64            // end of the last valid record
	proof   int64            // everything before this offset was synced once
	lost    []mail.ContentID // contents with missing or damaged chunks
}

// recoverSegment reads all records of a segment, reports damage, and syncs the valid
// records.
func (s *Store) recoverSegment(n segmentID) (*segment, error) {
	open := s.FS.OpenReadWrite
	if s.ReadOnly {
		open = func(path string, _ vfs.DiskWriteCategory, o ...vfs.OpenOption) (vfs.File, error) {
			return s.FS.Open(path, o...)
		}
	}
	f, err := open(s.path(n, segmentSuffix), vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, fmt.Errorf("open segment %s: %w", n, err)
	}
	defer f.Close()
	watched := &readWatcher{File: f}
	c, err := scanSegment(watched, n)
	if err != nil {
		return nil, fmt.Errorf("scan segment %s: %w", n, err)
	}
	for _, h := range c.gaps {
		// Before the proof, everything was durable, so a gap is damage. After it, a write
		// was interrupted by a crash, and was never acknowledged.
		if h.from < c.proof {
			s.reportDamage("content segment is damaged", "segment", n.number, "from", h.from, "to", h.to)
		} else {
			s.torn.Add(1)
			s.Logger.Info("a content segment ends with an incomplete record, which was never acknowledged", "segment", n.number, "from", h.from, "to", h.to)
		}
	}
	if len(c.lost) > 0 {
		s.Logger.Warn("contents with missing or damaged records are skipped", "segment", n.number, "contents", c.lost)
	}
	if !s.ReadOnly {
		if err := s.rewriteUnproven(f, n, c); err != nil {
			s.fail(err)
			return nil, err
		}
	}
	g := newSegment(n, c.end, c.entries)
	g.unread = watched.failed
	return g, nil
}

// readWatcher notes whether a read has failed.
type readWatcher struct {
	vfs.File
	failed bool
}

func (f *readWatcher) ReadAt(b []byte, off int64) (int, error) {
	n, err := f.File.ReadAt(b, off)
	f.failed = f.failed || err != nil && !errors.Is(err, io.EOF)
	return n, err
}

// rewriteUnproven writes everything after the proof to the same place again, and syncs it.
// After a failed sync, the kernel may return data that is not on the disk. It would be lost
// in the next power failure.
func (s *Store) rewriteUnproven(f vfs.File, n segmentID, c scan) error {
	from := c.proof
	if from <= segmentHeaderLen {
		from = 0
	}
	end := min(c.end, c.size)
	b := make([]byte, min(coalesceMax, max(0, end-from)))
	for off := from; off < end; {
		k, err := f.ReadAt(b[:min(int64(len(b)), end-off)], off)
		if k == 0 && err != nil {
			off += sectorLen
			continue
		}
		if _, err := f.WriteAt(b[:k], off); err != nil {
			return fmt.Errorf("write segment %s at %d: %w", n, off, err)
		}
		off += int64(k)
	}
	if err := f.SyncData(); err != nil {
		return fmt.Errorf("sync segment %s: %w", n, err)
	}
	return nil
}

const sectorLen = 4096 // bytes that are skipped if the disk cannot read them

// scanSegment reads all records of a segment. After an invalid one it searches for the next
// valid one.
func scanSegment(f vfs.File, n segmentID) (scan, error) {
	st, err := f.Stat()
	if err != nil {
		return scan{}, err
	}
	c := scan{size: st.Size(), end: segmentHeaderLen}
	b := make([]byte, headerLen+chunkMax)
	k, _ := f.ReadAt(b[:segmentHeaderLen], 0)
	number, marker, err := decodeSegmentHeader(b[:k])
	if errors.Is(err, errVersion) {
		return scan{}, err
	}
	if err != nil || number != n.number || marker != n.marker {
		c.gaps = append(c.gaps, gap{0, segmentHeaderLen})
	}
	pieces := map[uint32]extent{} // chunk records by their offset
	for off := int64(segmentHeaderLen); off < c.size; {
		h, ok := readAnyRecord(f, n, off, b)
		if !ok {
			next := findRecord(f, n, off+1, c.size, b)
			if next == c.size && isZero(f, off, next) {
				break // written by zeroAhead
			}
			c.gaps = append(c.gaps, gap{off, next})
			off = next
			continue
		}
		c.proof = max(c.proof, int64(h.synced))
		c.addRecord(n, h, uint32(off), b, pieces)
		off += headerLen + int64(h.length)
		c.end = off
	}
	return c, nil
}

// isZero reports whether there are only zeros between two offsets.
func isZero(f vfs.File, off, to int64) bool {
	b, none := make([]byte, page), make([]byte, page)
	for off < to {
		k, err := f.ReadAt(b[:min(page, to-off)], off)
		if k == 0 && err != nil || !bytes.Equal(b[:k], none[:k]) {
			return false
		}
		off += int64(k)
	}
	return true
}

// addRecord adds a valid record. An end record counts only if all chunks exist. Chunks in
// earlier segments do, because they were synced before this segment was created.
func (c *scan) addRecord(n segmentID, h header, off uint32, b []byte, pieces map[uint32]extent) {
	e := entry{Content: h.content, off: off}
	switch h.kind {
	case kindChunk:
		pieces[off] = extent{n.number, off, h.length}
		return
	case kindEnd:
		es, err := decodeExtents(b[headerLen:headerLen+int(h.length)], h.content.Size)
		if err != nil || es[0].segment > n.number {
			return
		}
		for _, x := range es {
			if x.segment == n.number && pieces[x.off] != x {
				c.lost = append(c.lost, h.content.ID)
				return
			}
		}
		e.span = n.number - es[0].segment
	}
	c.entries = append(c.entries, e)
}

// readAnyRecord reads the record at off into b, and returns its header and whether it is
// valid.
func readAnyRecord(f vfs.File, n segmentID, off int64, b []byte) (header, bool) {
	if _, err := f.ReadAt(b[:headerLen], off); err != nil {
		return header{}, false
	}
	h, err := decodeHeader(b[:headerLen], n.marker, uint32(off))
	if err != nil {
		return header{}, false
	}
	h, err = readRecord(f, n, uint32(off), b[:headerLen+int(h.length)])
	return h, err == nil
}

// findRecord returns the offset of the next valid record at or after off, or size if there
// is none. Bytes of mail cannot be mistaken for a record, because of the marker.
func findRecord(f vfs.File, n segmentID, off, size int64, b []byte) int64 {
	var marker [8]byte
	binary.LittleEndian.PutUint64(marker[:], n.marker)
	window := make([]byte, directMin)
	for off < size {
		k, err := f.ReadAt(window[:min(int64(len(window)), size-off)], off)
		if k == 0 && err != nil {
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
			if _, ok := readAnyRecord(f, n, off+int64(at), b); ok {
				return off + int64(at)
			}
			at++
		}
		if err != nil && off+int64(k) < size {
			off += int64(k) // the next read fails there and skips it
			continue
		}
		if k < len(marker) {
			break
		}
		off += int64(k - len(marker) + 1)
	}
	return size
}
