package backup

import (
	"bufio"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"

	"mailraft/internal/mail"

	"github.com/cespare/xxhash/v2"
	"github.com/fxamacker/cbor/v2"
)

// Reader reads a backup from beginning to end, to restore or check it. Call State, Contents and Close
// in this order. The results must not be used before Close has returned nil, because only the tail, the
// last record of the file, shows that no record is missing.
type Reader struct {
	Head Head
	Tail Tail // valid after Close

	in   *bufio.Reader
	sum  hash.Hash // SHA-256 of everything before the tail
	next record    // read from the file, but not handled yet
	buf  []byte
	err  error // the first failure; nothing is read after it
}

type record struct {
	kind    kind
	payload []byte
}

// NewReader reads the head of a backup.
func NewReader(in io.Reader) (*Reader, error) {
	r := &Reader{in: bufio.NewReaderSize(in, pieceMax), sum: sha256.New(), buf: make([]byte, pieceMax)}
	m := make([]byte, len(magic))
	if _, err := io.ReadFull(r.in, m); err != nil || string(m) != magic {
		return nil, fmt.Errorf("%w: missing backup file signature", ErrDamaged)
	}
	r.sum.Write(m)
	r.readRecord()
	if r.err == nil && r.next.kind != kindHead {
		r.fail("the first record is not a header")
	}
	r.decodeJSON(&r.Head)
	r.readRecord()
	return r, r.err
}

func (r *Reader) fail(format string, a ...any) {
	if r.err == nil {
		r.err = fmt.Errorf("%w: %s", ErrDamaged, fmt.Sprintf(format, a...))
	}
}

// readRecord reads the next record. It overwrites the payload of the previous one.
func (r *Reader) readRecord() {
	r.next = record{}
	if r.err != nil {
		return
	}

	// A record begins with its kind and its length.
	var head [5]byte
	if _, err := io.ReadFull(r.in, head[:]); err != nil {
		r.failRead(err)
		return
	}
	n := binary.BigEndian.Uint32(head[1:])
	if n > pieceMax {
		r.fail("record too large: %d bytes, limit is %d", n, pieceMax)
		return
	}

	// The payload and the checksum follow.
	var sum [4]byte
	_, err := io.ReadFull(r.in, r.buf[:n])
	if err == nil {
		_, err = io.ReadFull(r.in, sum[:])
	}
	if err != nil {
		r.failRead(err)
		return
	}

	computed := crc32.Update(crc32.Checksum(head[:], castagnoli), castagnoli, r.buf[:n])
	if computed != binary.BigEndian.Uint32(sum[:]) {
		r.fail("record checksum mismatch")
		return
	}

	r.next = record{kind: kind(head[0]), payload: r.buf[:n]}
	if r.next.kind != kindTail {
		r.sum.Write(head[:])
		r.sum.Write(r.buf[:n])
		r.sum.Write(sum[:])
	}
}

// failRead reports an error of the underlying reader. The end of the file means damage.
func (r *Reader) failRead(err error) {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		r.fail("the file is truncated")
	} else if r.err == nil {
		r.err = fmt.Errorf("read backup: %w", err)
	}
}

func (r *Reader) decodeJSON(v any) {
	if r.err == nil {
		if err := json.Unmarshal(r.next.payload, v); err != nil {
			r.fail("%v", err)
		}
	}
}

// State returns the rows of the state. They must be read before anything else.
func (r *Reader) State() io.Reader { return &recordStream{reader: r, kind: kindState} }

// recordStream reads consecutive records of one kind as a stream.
type recordStream struct {
	reader *Reader
	kind   kind
	begun  bool   // Read has taken a record, so the next call must advance to the next record
	rest   []byte // of the current record
}

func (s *recordStream) Read(to []byte) (int, error) {
	for len(s.rest) == 0 {
		if s.begun && s.reader.next.kind == s.kind {
			s.reader.readRecord()
		}
		s.begun = true
		switch {
		case s.reader.err != nil:
			return 0, s.reader.err
		case s.reader.next.kind != s.kind:
			return 0, io.EOF
		}
		s.rest = s.reader.next.payload
	}
	n := copy(to, s.rest)
	s.rest = s.rest[n:]
	return n, nil
}

// Contents reads all contents. It calls take with the bytes of a content in order, and then
// done. whole reports whether the content is complete, with the right size and checksum. If
// it is false, the content must not be used. An error of take or done ends the call.
func (r *Reader) Contents(take func(mail.Content, []byte) error, done func(c mail.Content, whole bool) error) error {
	for r.err == nil && r.next.kind == kindContent {
		var c mail.Content
		if err := cbor.Unmarshal(r.next.payload, &c); err != nil {
			r.fail("%v", err)
			break
		}
		if err := r.readContent(c, take, done); err != nil {
			return err
		}
	}
	return r.err
}

func (r *Reader) readContent(
	c mail.Content, take func(mail.Content, []byte) error, done func(mail.Content, bool) error,
) error {
	size, sum := int64(0), xxhash.New()
	for r.readRecord(); r.next.kind == kindData; r.readRecord() {
		size += int64(len(r.next.payload))
		_, _ = sum.Write(r.next.payload)
		if err := take(c, r.next.payload); err != nil {
			return err
		}
	}
	// With a drop record, the writer has marked a content that it could not read to the end. The file is intact.
	whole := r.err == nil && r.next.kind != kindDrop
	if whole && (size != c.Size || sum.Sum64() != c.Sum) {
		r.fail("size or checksum mismatch for content %s", c.ID)
		whole = false
	}
	if err := done(c, whole); err != nil {
		return err
	}
	if whole {
		r.Tail.Contents++
		r.Tail.Bytes += size
	} else if r.err == nil {
		r.readRecord() // skip the drop record
	}
	return r.err
}

// Close reads the tail, and verifies that the file was complete and unchanged.
func (r *Reader) Close() error {
	if r.err == nil && r.next.kind != kindTail {
		r.fail("expected a trailer, got a record of kind %q", r.next.kind)
	}
	seen := r.Tail // so far it has what readContent has counted
	r.decodeJSON(&r.Tail)
	switch {
	case r.err != nil:
	case r.Tail.SHA256 != hex.EncodeToString(r.sum.Sum(nil)):
		r.fail("file checksum mismatch")
	case r.Tail.Contents != seen.Contents || r.Tail.Bytes != seen.Bytes:
		r.fail("content count or total size mismatch (found %d items, expected %d)", seen.Contents, r.Tail.Contents)
	default:
		if _, err := r.in.ReadByte(); !errors.Is(err, io.EOF) {
			r.fail("unexpected data after the trailer")
		}
	}
	return r.err
}

// Check reads a complete backup and returns its head and tail. It calls progress after each
// content, unless progress is nil.
func Check(in io.Reader, progress func(h Head, contents, bytes int64)) (h Head, t Tail, err error) {
	r, err := NewReader(in)
	if err != nil {
		return h, t, err
	}
	if _, err := io.Copy(io.Discard, r.State()); err != nil {
		return r.Head, t, err
	}
	ignore := func(mail.Content, []byte) error { return nil }
	err = r.Contents(ignore, func(mail.Content, bool) error {
		if progress != nil {
			progress(r.Head, r.Tail.Contents, r.Tail.Bytes)
		}
		return nil
	})
	if err == nil {
		err = r.Close()
	}
	return r.Head, r.Tail, err
}
