package content

import (
	"errors"
	"fmt"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"mailraft/internal/mail"
)

// segmentID identifies a segment. It is also the name of the file, so that the records can
// be read even if the header of the segment is damaged.
type segmentID struct {
	number uint32
	marker uint64
}

func (n segmentID) String() string { return fmt.Sprintf("%08x-%016x", n.number, n.marker) }

const (
	segmentSuffix = ".seg"
	indexSuffix   = ".idx"
	newSuffix     = ".new" // an incomplete index
)

// parseName parses the name of a segment or index file. ok is false for other files.
func parseName(s string) (n segmentID, suffix string, ok bool) {
	i := strings.LastIndexByte(s, '.')
	if i < 0 {
		return segmentID{}, "", false
	}
	if _, err := fmt.Sscanf(s[:i], "%08x-%016x", &n.number, &n.marker); err != nil || n.String() != s[:i] {
		return segmentID{}, "", false
	}
	return n, s[i:], true
}

// entry is the position of a content: of its only record, or of its end record.
type entry struct {
	mail.Content
	off  uint32
	span uint32 // how many segments before this one its first chunk is; usually 0
}

// isLarge reports whether the content consists of chunks and an end record.
func (e entry) isLarge() bool { return e.Size > chunkMax }

// recordLen returns the length of the record at e.off in bytes.
func (e entry) recordLen() int {
	if e.isLarge() {
		return headerLen + int(countChunks(e.Size))*extentLen
	}
	return headerLen + int(e.Size)
}

// file is a segment that is being written.
type file struct {
	segmentID
	f      vfs.File
	end    int64 // offset for the next record
	zeroed int64 // offset up to which zeros were written after end
	zeros  [page]byte
	short  int   // number of short writes since the last long one
	synced int64 // offset up to which the file is synced
}

// createFile creates the next segment. It writes the header and syncs the directory, so
// that only records must be synced later.
func (s *Store) createFile(first mail.ContentID) (*file, error) {
	s.mu.Lock()
	s.next++
	n := segmentID{number: s.next, marker: markerFor(first, s.next)}
	s.mu.Unlock()
	f := &file{segmentID: n}
	var err error
	// vfs supports WriteAt only for files that are opened with OpenReadWrite.
	if f.f, err = s.FS.OpenReadWrite(s.path(n, segmentSuffix), vfs.WriteCategoryUnspecified); err != nil {
		return nil, fmt.Errorf("create segment %s: %w", n, err)
	}
	if err = f.write(encodeSegmentHeader(n.number, n.marker)); err == nil {
		err = s.syncDir(s.Dir)
	}
	if err != nil {
		f.f.Close()
		s.FS.Remove(s.path(n, segmentSuffix))
		return nil, err
	}
	return f, nil
}

// write appends b. After an error the next write goes to the same place.
func (f *file) write(b []byte) error {
	if _, err := f.f.WriteAt(b, f.end); err != nil {
		return fmt.Errorf("write segment %s at %d: %w", f.segmentID, f.end, err)
	}
	f.end += int64(len(b))
	return nil
}

const (
	zeroedStep = 256 << 10
	zeroedMax  = 32 << 10 // longest write that counts as short
	shortMin   = 4        // number of short writes in sequence before zeros are written
	page       = 4 << 10  // zeros are written in single pages, because some kernels later write a larger unit as a whole
)

// zeroAhead prepares the file for a write of n bytes. If the last writes were short, it
// writes zeros beyond the end, up to limit, and the records overwrite them later. This
// makes syncs faster: when a file becomes longer, the file system must also sync its own
// journal.
//
// Long writes gain nothing from it. On a full disk no zeros are written.
func (f *file) zeroAhead(n int, limit int64) error {
	if f.short++; n > zeroedMax {
		f.short = 0
	}
	if f.short < shortMin || f.end+int64(n) <= f.zeroed {
		return nil
	}
	at := max(f.end, f.zeroed)
	for to := min(at+zeroedStep, limit); at < to; f.zeroed = at {
		piece := min(to-at, page-at%page)
		clear(f.zeros[:]) // a file system may modify the buffer while it writes
		if _, err := f.f.WriteAt(f.zeros[:piece], at); isDiskFull(err) {
			return nil
		} else if err != nil {
			return fmt.Errorf("write segment %s at %d: %w", f.segmentID, at, err)
		}
		at += piece
	}
	return nil
}

func (f *file) sync() error {
	if err := f.f.SyncData(); err != nil {
		return fmt.Errorf("sync segment %s: %w", f.segmentID, err)
	}
	f.synced = f.end
	return nil
}

func (s *Store) path(n segmentID, suffix string) string {
	return s.FS.PathJoin(s.Dir, n.String()+suffix)
}

func (s *Store) syncDir(dir string) error {
	d, err := s.FS.OpenDir(dir)
	if err == nil {
		err = errors.Join(d.Sync(), d.Close())
	}
	if err != nil {
		return fmt.Errorf("sync directory %s: %w", dir, err)
	}
	return nil
}

// isDiskFull reports whether a write failed only because there is no space. Then the data
// already written is intact.
func isDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}
