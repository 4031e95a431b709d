package content

import (
	"errors"
	"fmt"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"mailraft/internal/mail"
	"mailraft/internal/platform"
	"mailraft/store"
)

// This file handles naming, creating and writing segments. See record.go for
// their format.

// segmentID identifies a segment. It also serves as the file name, so that the
// records can be read even if the segment header is corrupt.
type segmentID struct {
	number uint32 // increases with each new segment
	marker uint64 // secret value that starts every record, so that recovery can find them; see markerFor
}

func (id segmentID) String() string { return fmt.Sprintf("%08x-%016x", id.number, id.marker) }

const (
	segmentSuffix  = ".seg"
	indexSuffix    = ".idx"
	tmpIndexSuffix = ".new" // an index that is still being written
)

// parseName splits a file name such as "0000002a-9f86d081884c7d65.seg" into the
// segment ID and suffix. ok is false if the part before the suffix isn't a
// segment ID.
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

// entry is a blob's index entry. It points to the blob's last record, which is
// either a small blob's only record or a large blob's end record.
type entry struct {
	mail.Content
	off          uint32 // offset of the last record within its segment
	segmentsBack uint32 // this segment's number minus that of the oldest chunk's segment; usually 0
}

// isLarge reports whether the blob is stored as chunks and an end record.
func (e entry) isLarge() bool { return e.Size > maxChunk }

// recordLen returns the length in bytes of the record at e.off, including its header.
func (e entry) recordLen() int {
	if e.isLarge() {
		return headerLen + int(countChunks(e.Size))*extentLen
	}
	return headerLen + int(e.Size)
}

// segmentFile is a segment that is open for writing.
type segmentFile struct {
	segmentID
	f         vfs.File
	end       int64 // offset of the next record
	syncedEnd int64 // everything before this offset has been synced
	paddedEnd int64 // end of the last zeros that pad wrote
}

// createSegment creates the next segment file and writes its header. It syncs
// the directory up front, so that later commits only need to sync the file's
// data. The marker is derived from firstBlob, the ID of the first blob to be
// written.
func (s *Store) createSegment(firstBlob mail.ContentID) (*segmentFile, error) {
	s.mu.Lock()
	s.newestSegment++
	segID := segmentID{number: s.newestSegment, marker: markerFor(firstBlob, s.newestSegment)}
	s.mu.Unlock()
	f := &segmentFile{segmentID: segID}
	var err error
	// vfs only supports WriteAt on files opened with OpenReadWrite.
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

// write appends b to the segment. If it fails, the next write reuses the same offset.
func (f *segmentFile) write(b []byte) error {
	if _, err := f.f.WriteAt(b, f.end); err != nil {
		return fmt.Errorf("write segment %s at %d: %w", f.segmentID, f.end, err)
	}
	f.end += int64(len(b))
	return nil
}

const (
	paddingLen     = 256 << 10
	minPaddedSize  = 2 * paddingLen // so that a quiet member's short segments stay short
	maxPaddedBatch = paddingLen / 8 // bytes per sync; with more, too few syncs would share the padding
)

// zeros is small because Linux caches a large write in one large page, and then
// counts all of it as written whenever a record changes part of it.
var zeros [16 << 10]byte

// pad writes zeros after the last record, up to limit, if the next few syncs are
// likely to stay within them. A sync is much faster if it doesn't grow the file,
// because the file system then has nothing to commit to its journal.
func (f *segmentFile) pad(limit int64) error {
	if f.end <= f.paddedEnd || f.end < minPaddedSize || f.end-f.syncedEnd > maxPaddedBatch {
		return nil
	}

	f.paddedEnd = min(f.end+paddingLen, limit)
	for off := f.end; off < f.paddedEnd; off += int64(len(zeros)) {
		if _, err := f.f.WriteAt(zeros[:min(int64(len(zeros)), f.paddedEnd-off)], off); err != nil {
			return fmt.Errorf("pad segment %s at %d: %w", f.segmentID, off, err)
		}
	}
	return nil
}

func (f *segmentFile) sync() error {
	if err := f.f.SyncData(); err != nil {
		return fmt.Errorf("sync segment %s: %w", f.segmentID, err)
	}
	f.syncedEnd = f.end
	return nil
}

func (s *Store) path(segID segmentID, suffix string) string {
	return s.FS.PathJoin(s.Dir, segID.String()+suffix)
}

func (s *Store) syncDir(dir string) error {
	if err := store.SyncDir(s.FS, dir); err != nil {
		return fmt.Errorf("sync directory %s: %w", dir, err)
	}
	return nil
}

// isDiskFull reports whether err means that the disk or quota is full.
// Previously written data is still intact after such an error.
func isDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// isUnreadable reports whether err indicates disk or file system corruption.
// Linux returns EUCLEAN (platform.ErrBadInode) for an invalid inode and EBADMSG
// for a metadata checksum mismatch.
func isUnreadable(err error) bool {
	return errors.Is(err, syscall.EIO) || errors.Is(err, platform.ErrBadInode) || errors.Is(err, syscall.EBADMSG)
}
