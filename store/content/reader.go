package content

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"sort"
	"sync"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"mailraft/internal/mail"
)

// Reader reads a stored blob. It verifies each record before returning any of
// its bytes, so that corrupt mail is never delivered, and holds at most one
// record in memory.
//
// A Reader reads the instance that was newest when it was opened. It keeps its
// segment files open, so it continues to work if a sweep deletes them. It is
// safe for concurrent use.
type Reader struct {
	content  mail.Content
	instance position // position of the blob's last record, which identifies the instance being read
	parts    []part

	mu        sync.Mutex
	files     map[uint32]vfs.File // keyed by segment number
	buf       *buffer             // the record for parts[loaded]
	loaded    int                 // index into parts, or noPart
	pos       int64               // offset of the next Read within the blob
	sum       xxhash.Digest       // running checksum of the blob, up to offset summedEnd
	summedEnd int64
	closed    bool
}

// noPart is the value of Reader.loaded when buf holds no verified record.
const noPart = -1

// part describes a record that holds blob data: either a chunk or a small
// blob's only record.
type part struct {
	extent
	segID segmentID
	kind  kind
	// chunk is the zero-based chunk number.
	chunk uint32
	start int64 // offset within the blob
}

// Open opens a blob for reading. The error wraps ErrNotFound if the blob
// doesn't exist, and a *Damage (which matches ErrDamaged) if it's corrupt.
// After any other error, the blob may still be intact.
func (s *Store) Open(id mail.ContentID) (*Reader, error) {
	for {
		e, indexedIn, err := s.find(id)
		if err != nil {
			return nil, fmt.Errorf("open content %s: %w", id, err)
		}
		r, err := s.openEntry(e, indexedIn)
		if err == nil {
			return r, nil
		}
		if errors.Is(err, fs.ErrNotExist) {
			// A sweep may have moved or deleted the blob since the lookup. The
			// missing file only indicates data loss if the lookup still points
			// to the same segment. Otherwise, start over, which also reports a
			// failed lookup.
			if _, nowIndexedIn, findErr := s.find(id); findErr != nil || nowIndexedIn != indexedIn {
				continue
			}
		}
		return nil, fmt.Errorf("open content %s: %w", id, err)
	}
}

// openEntry returns a Reader for the instance described by e, an entry in the
// index of segment indexedIn.
func (s *Store) openEntry(e entry, indexedIn segmentID) (*Reader, error) {
	r := &Reader{
		content:  e.Content,
		instance: position{segment: indexedIn.number, offset: e.off},
		files:    map[uint32]vfs.File{},
		loaded:   noPart,
	}
	// A zero Digest isn't ready for use.
	r.sum.Reset()

	extents, err := s.readExtents(indexedIn, e)
	if err != nil {
		return nil, err
	}

	// Open every segment that holds part of the blob now, so that a later sweep
	// can't affect the reader. An extent only has its segment's number, so look
	// up the full ID, which names the file, in a snapshot of the current
	// segments.
	v := s.newBlobView(e.ID)
	p := part{kind: kindChunk}
	if !e.isLarge() {
		p.kind = kindSmall
	}
	for i, x := range extents {
		segID, ok := v.lookupSegment(x.segment)
		if !ok {
			// The segment is gone. This incomplete ID names a file that doesn't
			// exist, so openSegment fails with fs.ErrNotExist.
			segID = segmentID{number: x.segment}
		}
		if r.files[x.segment] == nil {
			f, err := s.openSegment(segID, e.ID, r.instance)
			if err != nil {
				r.Close()
				return nil, err
			}
			r.files[x.segment] = f
		}

		p.extent = x
		p.segID = segID
		p.chunk = uint32(i)
		r.parts = append(r.parts, p)
		p.start += int64(x.length)
	}
	return r, nil
}

// readExtents returns the locations of the records that hold e's data. segID is
// the segment whose index contains e. For a large blob, the locations are read
// from the end record in that segment.
func (s *Store) readExtents(segID segmentID, e entry) ([]extent, error) {
	if !e.isLarge() {
		return []extent{{segment: segID.number, off: e.off, length: uint32(e.Size)}}, nil
	}
	endRecord := position{segment: segID.number, offset: e.off}
	f, err := s.openSegment(segID, e.ID, endRecord)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b := make([]byte, e.recordLen())
	h, err := readRecord(f, segID, e.off, b)
	if err == nil && (h.kind != kindEnd || h.content != e.Content) {
		err = errMalformed
	}
	var extents []extent
	if err == nil {
		extents, err = decodeExtents(b[headerLen:], e.Size)
	}
	if err != nil {
		return nil, &Damage{ID: e.ID, instance: endRecord, badRecord: endRecord, cause: err}
	}
	return extents, nil
}

// openSegment opens a segment file for reading. A missing or unreadable file is
// reported as a *Damage for the blob instance given by id and instance. Other
// errors, such as too many open files, aren't treated as corruption.
func (s *Store) openSegment(segID segmentID, id mail.ContentID, instance position) (vfs.File, error) {
	f, err := s.FS.Open(s.path(segID, segmentSuffix))
	if errors.Is(err, fs.ErrNotExist) || isUnreadable(err) {
		err = &Damage{ID: id, instance: instance, badRecord: position{segment: segID.number}, cause: err}
	}
	if err != nil {
		return nil, fmt.Errorf("segment %s: %w", segID, err)
	}
	return f, nil
}

// Damage is the error returned for a corrupt blob, and matches ErrDamaged. Pass
// it to Store.Invalidate so that the blob can be stored again. It identifies
// the corrupt instance, so that a newer, intact one isn't affected.
type Damage struct {
	ID        mail.ContentID
	instance  position // position of the instance's last record
	badRecord position // position of the corrupt record
	cause     error
}

// Error implements error.
func (d *Damage) Error() string {
	return fmt.Sprintf("content %s: segment %08x offset %d: %v: %v", d.ID, d.badRecord.segment, d.badRecord.offset, ErrDamaged, d.cause)
}

// Unwrap returns ErrDamaged and the underlying cause. It omits the EOF from a
// truncated segment, which callers would mistake for the end of the blob.
func (d *Damage) Unwrap() []error {
	if errors.Is(d.cause, io.EOF) || errors.Is(d.cause, io.ErrUnexpectedEOF) {
		return []error{ErrDamaged}
	}
	return []error{ErrDamaged, d.cause}
}

// readRecord reads the record at off into b and verifies it. The record,
// including its header, must be exactly len(b) bytes long.
func readRecord(f vfs.File, segID segmentID, off uint32, b []byte) (header, error) {
	if _, err := f.ReadAt(b, int64(off)); err != nil {
		return header{}, err
	}
	h, err := decodeHeader(b, segID.marker, off)
	if err != nil {
		return header{}, err
	}
	if int(h.length) != len(b)-headerLen || checksum(b[headerLen:]) != h.dataSum {
		return header{}, errMalformed
	}
	return h, nil
}

// loadPart reads r.parts[i] into r.buf and verifies it. Any failure, including
// a read error, is reported as a *Damage. r.mu must be held if r is shared.
func (r *Reader) loadPart(i int) error {
	if r.loaded == i {
		return nil
	}

	p := r.parts[i]
	if r.buf == nil || cap(r.buf.record) < headerLen+int(p.length) {
		r.buf.free()
		r.buf = newBuffer(int(p.length))
	}
	r.loaded = noPart
	r.buf.record = r.buf.record[:headerLen+int(p.length)]
	h, err := readRecord(r.files[p.segment], p.segID, p.off, r.buf.record)

	// The record may be valid in itself but not the one we expected.
	c := r.content
	switch {
	case err != nil:
	case h.kind != p.kind || h.chunk != p.chunk || h.content.ID != c.ID:
		err = errMalformed
	case p.kind == kindSmall && (h.content != c || xxhash.Sum64(r.buf.data()) != c.Sum):
		err = errMalformed
	}
	if err != nil {
		return &Damage{ID: c.ID, instance: r.instance, badRecord: p.position(), cause: err}
	}
	r.loaded = i

	// Each record has its own checksum, but the blob also has an overall one.
	// It can only be computed in order, so it may go unchecked if the caller
	// seeks.
	if p.start == r.summedEnd {
		r.sum.Write(r.buf.data())
		r.summedEnd += int64(p.length)
	}

	// Check on every load, so that retrying a failed read fails again.
	if r.summedEnd == c.Size && r.sum.Sum64() != c.Sum {
		r.loaded = noPart
		why := errors.New("checksum mismatch for the complete content")
		return &Damage{ID: c.ID, instance: r.instance, badRecord: p.position(), cause: why}
	}
	return nil
}

// readPart copies data into p, starting at blob offset off and stopping at the
// end of that record. r.mu must be held.
func (r *Reader) readPart(p []byte, off int64) (int, error) {
	if r.closed {
		return 0, ErrClosed
	}
	if off >= r.content.Size {
		return 0, io.EOF
	}
	i := sort.Search(len(r.parts), func(i int) bool { return r.parts[i].start > off }) - 1
	if err := r.loadPart(i); err != nil {
		return 0, err
	}
	return copy(p, r.buf.data()[off-r.parts[i].start:]), nil
}

// Read implements io.Reader. It returns a *Damage if the data is corrupt or
// unreadable. When a blob is read sequentially from the start, its overall
// checksum is verified before any data from the last record is returned.
func (r *Reader) Read(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	n, err := r.readPart(p, r.pos)
	r.pos += int64(n)
	return n, err
}

// Seek implements io.Seeker.
func (r *Reader) Seek(offset int64, whence int) (int64, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch whence {
	case io.SeekCurrent:
		offset += r.pos
	case io.SeekEnd:
		offset += r.content.Size
	}
	if offset < 0 || whence < io.SeekStart || whence > io.SeekEnd {
		return 0, fmt.Errorf("content %s: seek to %d", r.content.ID, offset)
	}
	r.pos = offset
	return offset, nil
}

// Content returns the blob's ID, size and checksum.
func (r *Reader) Content() mail.Content { return r.content }

// Close implements io.Closer.
func (r *Reader) Close() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return nil
	}
	r.closed = true
	r.buf.free()
	r.buf = nil
	var err error
	for _, f := range r.files {
		err = cmp.Or(err, f.Close())
	}
	return err
}
