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

// Reader reads a backup from beginning to end. Its results must not be used before Close
// has returned nil.
type Reader struct {
	Head Head
	Tail Tail // valid after Close

	r    *bufio.Reader
	sum  hash.Hash
	next record // the record that was read last
	buf  []byte
	err  error
}

type record struct {
	kind    kind
	payload []byte
}

// NewReader reads the head of a backup.
func NewReader(r io.Reader) (*Reader, error) {
	b := &Reader{r: bufio.NewReaderSize(r, pieceMax), sum: sha256.New(), buf: make([]byte, pieceMax)}
	m := make([]byte, len(magic))
	if _, err := io.ReadFull(b.r, m); err != nil || string(m) != magic {
		return nil, fmt.Errorf("%w: the file does not begin like a backup", ErrDamaged)
	}
	b.sum.Write(m)
	b.readRecord()
	if b.err == nil && b.next.kind != kindHead {
		b.fail("the first record is not a head")
	}
	b.decodeJSON(&b.Head)
	b.readRecord()
	return b, b.err
}

func (b *Reader) fail(format string, a ...any) {
	if b.err == nil {
		b.err = fmt.Errorf("%w: %s", ErrDamaged, fmt.Sprintf(format, a...))
	}
}

// readRecord reads the next record. It overwrites the payload of the previous one.
func (b *Reader) readRecord() {
	b.next = record{}
	if b.err != nil {
		return
	}
	var head [5]byte
	if _, err := io.ReadFull(b.r, head[:]); err != nil {
		b.failRead(err)
		return
	}
	n := binary.BigEndian.Uint32(head[1:])
	if n > pieceMax {
		b.fail("a record has %d bytes, but at most %d are allowed", n, pieceMax)
		return
	}
	var sum [4]byte
	_, err := io.ReadFull(b.r, b.buf[:n])
	if err == nil {
		_, err = io.ReadFull(b.r, sum[:])
	}
	if err != nil {
		b.failRead(err)
		return
	}
	if crc32.Update(crc32.Checksum(head[:], castagnoli), castagnoli, b.buf[:n]) != binary.BigEndian.Uint32(sum[:]) {
		b.fail("the checksum of a record is wrong")
		return
	}
	b.next = record{kind(head[0]), b.buf[:n]}
	if b.next.kind != kindTail {
		b.sum.Write(head[:])
		b.sum.Write(b.buf[:n])
		b.sum.Write(sum[:])
	}
}

// failRead reports an error of the underlying reader. The end of the file means damage.
func (b *Reader) failRead(err error) {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		b.fail("the file is truncated")
	} else if b.err == nil {
		b.err = fmt.Errorf("read backup: %w", err)
	}
}

func (b *Reader) decodeJSON(v any) {
	if b.err == nil {
		if err := json.Unmarshal(b.next.payload, v); err != nil {
			b.fail("%v", err)
		}
	}
}

// State returns the rows of the state. They must be read before anything else.
func (b *Reader) State() io.Reader { return &recordStream{b: b, kind: kindState} }

// recordStream reads consecutive records of one kind as a stream.
type recordStream struct {
	b     *Reader
	kind  kind
	begun bool
	rest  []byte
}

func (p *recordStream) Read(to []byte) (int, error) {
	for len(p.rest) == 0 {
		if p.begun && p.b.next.kind == p.kind {
			p.b.readRecord()
		}
		switch p.begun = true; {
		case p.b.err != nil:
			return 0, p.b.err
		case p.b.next.kind != p.kind:
			return 0, io.EOF
		}
		p.rest = p.b.next.payload
	}
	n := copy(to, p.rest)
	p.rest = p.rest[n:]
	return n, nil
}

// Contents reads all contents. It calls take with the bytes of a content in order, and then
// done. whole reports whether the content is complete, with the right size and checksum. If
// it is false, the content must not be used. An error of take or done ends the call.
func (b *Reader) Contents(take func(mail.Content, []byte) error, done func(c mail.Content, whole bool) error) error {
	for b.err == nil && b.next.kind == kindContent {
		var c mail.Content
		if err := cbor.Unmarshal(b.next.payload, &c); err != nil {
			b.fail("%v", err)
			break
		}
		if err := b.readContent(c, take, done); err != nil {
			return err
		}
	}
	return b.err
}

func (b *Reader) readContent(c mail.Content, take func(mail.Content, []byte) error, done func(mail.Content, bool) error) error {
	size, sum := int64(0), xxhash.New()
	for b.readRecord(); b.next.kind == kindData; b.readRecord() {
		size += int64(len(b.next.payload))
		_, _ = sum.Write(b.next.payload)
		if err := take(c, b.next.payload); err != nil {
			return err
		}
	}
	whole := b.err == nil && b.next.kind != kindDrop
	if whole && (size != c.Size || sum.Sum64() != c.Sum) {
		b.fail("size or checksum of content %s is wrong", c.ID)
		whole = false
	}
	if err := done(c, whole); err != nil {
		return err
	}
	if whole {
		b.Tail.Contents++
		b.Tail.Bytes += size
	} else if b.err == nil {
		b.readRecord()
	}
	return b.err
}

// Close reads the tail and compares it with the contents.
func (b *Reader) Close() error {
	if b.err == nil && b.next.kind != kindTail {
		b.fail("it has a record of kind %q instead of a tail", b.next.kind)
	}
	seen := b.Tail
	b.decodeJSON(&b.Tail)
	switch {
	case b.err != nil:
	case b.Tail.SHA256 != hex.EncodeToString(b.sum.Sum(nil)):
		b.fail("the checksum of the file is wrong")
	case b.Tail.Contents != seen.Contents || b.Tail.Bytes != seen.Bytes:
		b.fail("it has %d contents instead of %d, or their size is wrong", seen.Contents, b.Tail.Contents)
	default:
		if _, err := b.r.ReadByte(); !errors.Is(err, io.EOF) {
			b.fail("there is data after the tail")
		}
	}
	return b.err
}

// Check reads a complete backup and returns its head and tail. It calls progress after each
// content, unless progress is nil.
func Check(r io.Reader, progress func(h Head, contents, bytes int64)) (h Head, t Tail, err error) {
	b, err := NewReader(r)
	if err != nil {
		return h, t, err
	}
	if _, err := io.Copy(io.Discard, b.State()); err != nil {
		return b.Head, t, err
	}
	err = b.Contents(func(mail.Content, []byte) error { return nil }, func(mail.Content, bool) error {
		if progress != nil {
			progress(b.Head, b.Tail.Contents, b.Tail.Bytes)
		}
		return nil
	})
	if err == nil {
		err = b.Close()
	}
	return b.Head, b.Tail, err
}
