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

// Reader reads one content. It verifies each record before it returns any of its bytes, so that damaged mail is never
// delivered. It keeps at most one record in memory.
//
// A small content is one record in a segment file. A large content is several records, its chunks, and an
// end record that lists their positions (extents). The store can have several instances of a content, because a
// sweep, which frees disk space, moves contents to new segments. A Reader reads the newest instance.
//
// The Reader keeps its segment files open, so it continues to work if a sweep deletes them. Its
// methods are safe for concurrent use.
type Reader struct {
	content  mail.Content
	instance position // of the instance that is being read
	pieces   []piece

	mu     sync.Mutex
	files  map[uint32]vfs.File // by the number of the segment
	buf    *buffer             // the record of pieces[loaded]
	loaded int                 // index in pieces, or noPiece
	pos    int64               // offset in the content for the next Read
	sum    xxhash.Digest       // of the first summed bytes
	summed int64
	closed bool
}

const noPiece = -1

// piece is a record with bytes of the content: a chunk, or the only record of a small content.
type piece struct {
	extent
	at     segmentID
	kind   kind
	number uint32
	start  int64 // offset in the content
}

// Open opens a content for reading. The error is ErrNotFound if the content is missing, and ErrDamaged
// if it is damaged. After any other error, the content may still be intact.
func (s *Store) Open(id mail.ContentID) (*Reader, error) {
	for {
		e, at, err := s.find(id)
		if err != nil {
			return nil, fmt.Errorf("open content %s: %w", id, err)
		}
		r, err := s.openEntry(e, at)
		if err == nil {
			return r, nil
		}
		if errors.Is(err, fs.ErrNotExist) {
			// A sweep may have moved or deleted the content since find. Only if find still names the same
			// segment is the missing file damage.
			if _, now, again := s.find(id); again != nil || now != at {
				continue
			}
		}
		return nil, fmt.Errorf("open content %s: %w", id, err)
	}
}

func (s *Store) openEntry(e entry, at segmentID) (*Reader, error) {
	r := &Reader{
		content:  e.Content,
		instance: position{segment: at.number, offset: e.off},
		files:    map[uint32]vfs.File{},
		loaded:   noPiece,
	}
	r.sum.Reset()

	extents, err := s.readExtents(at, e)
	if err != nil {
		return nil, err
	}

	// Open all segments that have a part of the content.
	v := s.newView(e.ID)
	p := piece{kind: kindChunk}
	if !e.isLarge() {
		p.kind = kindSmall
	}
	for i, x := range extents {
		segID, ok := v.findSegment(x.segment)
		if !ok {
			segID = segmentID{number: x.segment} // opening this file returns fs.ErrNotExist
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
		p.at = segID
		p.number = uint32(i)
		r.pieces = append(r.pieces, p)
		p.start += int64(x.length)
	}
	return r, nil
}

// readExtents returns the positions of the chunks of e. For a large content, it reads the
// end record.
func (s *Store) readExtents(at segmentID, e entry) ([]extent, error) {
	if !e.isLarge() {
		return []extent{{segment: at.number, off: e.off, length: uint32(e.Size)}}, nil
	}
	endRecord := position{segment: at.number, offset: e.off}
	f, err := s.openSegment(at, e.ID, endRecord)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b := make([]byte, e.recordLen())
	h, err := readRecord(f, at, e.off, b)
	if err == nil && (h.kind != kindEnd || h.content != e.Content) {
		err = errRecord
	}
	var extents []extent
	if err == nil {
		extents, err = decodeExtents(b[headerLen:], e.Size)
	}
	if err != nil {
		return nil, &Damage{ID: e.ID, instance: endRecord, at: endRecord, why: err}
	}
	return extents, nil
}

// openSegment opens a segment to read an instance of a content. A missing or unreadable file is damage. Other
// errors, such as too many open files, are not.
func (s *Store) openSegment(segID segmentID, id mail.ContentID, instance position) (vfs.File, error) {
	f, err := s.FS.Open(s.path(segID, segmentSuffix))
	if errors.Is(err, fs.ErrNotExist) || isUnreadable(err) {
		err = &Damage{ID: id, instance: instance, at: position{segment: segID.number}, why: err}
	}
	if err != nil {
		return nil, fmt.Errorf("segment %s: %w", segID, err)
	}
	return f, nil
}

// Damage is an ErrDamaged that names the damaged instance of a content, so that Store.Forget discards
// this instance and not a newer one.
type Damage struct {
	ID       mail.ContentID
	instance position // the last record of the instance
	at       position // the damaged record
	why      error
}

// Error implements error.
func (d *Damage) Error() string {
	return fmt.Sprintf("content %s: segment %08x offset %d: %v: %v", d.ID, d.at.segment, d.at.offset, ErrDamaged, d.why)
}

// Unwrap returns ErrDamaged and the reason.
func (d *Damage) Unwrap() []error { return []error{ErrDamaged, d.why} }

// readRecord reads the record at off, which must have the length of b, and verifies it.
func readRecord(f vfs.File, at segmentID, off uint32, b []byte) (header, error) {
	if _, err := f.ReadAt(b, int64(off)); err != nil {
		return header{}, err
	}
	h, err := decodeHeader(b, at.marker, off)
	if err != nil {
		return header{}, err
	}
	if int(h.length) != len(b)-headerLen || checksum(b[headerLen:]) != h.dataSum {
		return header{}, errRecord
	}
	return h, nil
}

// loadPiece reads record i into the buffer and verifies it.
func (r *Reader) loadPiece(i int) error {
	if r.loaded == i {
		return nil
	}

	p := r.pieces[i]
	if r.buf == nil || cap(r.buf.b) < headerLen+int(p.length) {
		r.buf.free()
		r.buf = newBuffer(int(p.length))
	}
	r.loaded = noPiece
	r.buf.b = r.buf.b[:headerLen+int(p.length)]
	h, err := readRecord(r.files[p.segment], p.at, p.off, r.buf.b)

	c := r.content
	switch {
	case err != nil:
	case h.kind != p.kind || h.chunk != p.number || h.content.ID != c.ID:
		err = errRecord
	case p.kind == kindSmall && (h.content != c || xxhash.Sum64(r.buf.data()) != c.Sum):
		err = errRecord
	}
	if err != nil {
		return &Damage{ID: c.ID, instance: r.instance, at: p.position(), why: err}
	}
	r.loaded = i

	// The checksum of the whole content can be computed only while the records are read in order.
	if p.start == r.summed {
		r.sum.Write(r.buf.data())
		r.summed += int64(p.length)
		if r.summed == c.Size && r.sum.Sum64() != c.Sum {
			r.loaded = noPiece
			why := errors.New("checksum mismatch for the complete content")
			return &Damage{ID: c.ID, instance: r.instance, at: p.position(), why: why}
		}
	}
	return nil
}

// readPiece reads from the record that contains offset off.
func (r *Reader) readPiece(p []byte, off int64) (int, error) {
	if r.closed {
		return 0, ErrClosed
	}
	if off >= r.content.Size {
		return 0, io.EOF
	}
	i := sort.Search(len(r.pieces), func(i int) bool { return r.pieces[i].start > off }) - 1
	if err := r.loadPiece(i); err != nil {
		return 0, err
	}
	return copy(p, r.buf.data()[off-r.pieces[i].start:]), nil
}

// Read implements io.Reader. If a content is read from the beginning, its size and checksum
// are verified before the last record is returned.
func (r *Reader) Read(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	n, err := r.readPiece(p, r.pos)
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

// Content returns the id, size and checksum of the content.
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
	for _, f := range r.files { // in any order
		err = cmp.Or(err, f.Close())
	}
	return err
}
