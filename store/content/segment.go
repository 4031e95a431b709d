package content

import (
	"errors"
	"fmt"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"mailraft/internal/mail"
	"mailraft/internal/platform"
)

// A segment is a large file to which the contents of many messages are appended, so that they can
// share one sync. This file names, creates and writes segments. record.go has their format.

// segmentID identifies a segment. It is also the name of the file, so that the records can
// be read even if the header of the segment is damaged.
type segmentID struct {
	number uint32 // increases with each new segment
	marker uint64 // secret number with which each record of the segment begins
}

func (id segmentID) String() string { return fmt.Sprintf("%08x-%016x", id.number, id.marker) }

const (
	segmentSuffix = ".seg"
	indexSuffix   = ".idx"
	newSuffix     = ".new" // an incomplete index
)

// parseName parses the name of a segment or index file. ok is false for other files.
func parseName(s string) (segID segmentID, suffix string, ok bool) {
	i := strings.LastIndexByte(s, '.')
	if i < 0 {
		return segmentID{}, "", false
	}
	if _, err := fmt.Sscanf(s[:i], "%08x-%016x", &segID.number, &segID.marker); err != nil || segID.String() != s[:i] {
		return segmentID{}, "", false
	}
	return segID, s[i:], true
}

// entry is what an index knows about a content. A small content is one record, to which the entry points.
// A large content is several records, its chunks, and the entry points to an end record that lists them.
type entry struct {
	mail.Content
	off  uint32 // of the record in its segment
	span uint32 // the first chunk is this many segments before the end record; usually 0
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
	synced int64 // offset up to which the file is synced
}

// createFile creates the next segment. It writes the header and syncs the directory, so
// that only records must be synced later. The marker is derived from the id of the first content.
func (s *Store) createFile(first mail.ContentID) (*file, error) {
	s.mu.Lock()
	s.newest++
	segID := segmentID{number: s.newest, marker: markerFor(first, s.newest)}
	s.mu.Unlock()
	f := &file{segmentID: segID}
	var err error
	// vfs supports WriteAt only for files that are opened with OpenReadWrite.
	if f.f, err = s.FS.OpenReadWrite(s.path(segID, segmentSuffix), vfs.WriteCategoryUnspecified); err != nil {
		return nil, fmt.Errorf("create segment %s: %w", segID, err)
	}
	if err = f.write(encodeSegmentHeader(segID.number, segID.marker)); err == nil {
		err = s.syncDir(s.Dir)
	}
	if err != nil {
		f.f.Close()
		s.FS.Remove(s.path(segID, segmentSuffix))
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

func (f *file) sync() error {
	if err := f.f.SyncData(); err != nil {
		return fmt.Errorf("sync segment %s: %w", f.segmentID, err)
	}
	f.synced = f.end
	return nil
}

func (s *Store) path(segID segmentID, suffix string) string {
	return s.FS.PathJoin(s.Dir, segID.String()+suffix)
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

// isUnreadable reports whether a file cannot be opened because the disk or the file system is damaged. Linux reports
// an invalid inode as EUCLEAN, and a wrong checksum of its own data as EBADMSG.
func isUnreadable(err error) bool {
	return errors.Is(err, syscall.EIO) || errors.Is(err, platform.ErrBadInode) || errors.Is(err, syscall.EBADMSG)
}
