package backup

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"hash"
	"hash/crc32"
	"io"

	"mailraft/internal/mail"

	"github.com/fxamacker/cbor/v2"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Writer writes a backup: first the state, then the contents, then the tail. After an error
// it writes nothing more.
type Writer struct {
	w    io.Writer
	sum  hash.Hash
	tail Tail
	err  error
}

// NewWriter writes the head of a backup.
func NewWriter(w io.Writer, h Head) *Writer {
	b := &Writer{w: w, sum: sha256.New()}
	b.write([]byte(magic))
	b.writeJSON(kindHead, h)
	return b
}

func (b *Writer) write(p []byte) {
	if b.err == nil {
		b.sum.Write(p)
		_, b.err = b.w.Write(p)
	}
}

func (b *Writer) writeRecord(k kind, payload []byte) {
	head := binary.BigEndian.AppendUint32([]byte{byte(k)}, uint32(len(payload)))
	sum := crc32.Update(crc32.Checksum(head, castagnoli), castagnoli, payload)
	b.write(head)
	b.write(payload)
	b.write(binary.BigEndian.AppendUint32(nil, sum))
}

func (b *Writer) writeJSON(k kind, v any) {
	p, err := json.Marshal(v)
	if err == nil && len(p) > pieceMax {
		err = fmt.Errorf("%d bytes", len(p))
	}
	if err != nil && b.err == nil {
		b.err = fmt.Errorf("write backup: %w", err)
	}
	b.writeRecord(k, p)
}

// writePieces writes a stream as records of one kind. It returns errors of r; errors of the
// backup are in b.err.
func (b *Writer) writePieces(k kind, r io.Reader) (n int64, readErr error) {
	buf := make([]byte, pieceMax)
	for b.err == nil {
		m, err := io.ReadFull(r, buf)
		if m > 0 {
			b.writeRecord(k, buf[:m])
			n += int64(m)
		}
		switch err {
		case nil:
		case io.EOF, io.ErrUnexpectedEOF:
			return n, nil
		default:
			return n, err
		}
	}
	return n, nil
}

// Write implements io.Writer for the rows of the state.
func (b *Writer) Write(p []byte) (int, error) {
	for rest := p; len(rest) > 0 && b.err == nil; {
		n := min(len(rest), pieceMax)
		b.writeRecord(kindState, rest[:n])
		b.tail.State += int64(n)
		rest = rest[n:]
	}
	return len(p), b.err
}

// Content writes a content. If r fails, Content returns the error and marks the content as
// incomplete, and the backup can continue. Errors of the backup itself are returned by Err.
func (b *Writer) Content(c mail.Content, r io.Reader) error {
	p, err := cbor.Marshal(c)
	if err != nil {
		return fmt.Errorf("write backup: %w", err)
	}
	b.writeRecord(kindContent, p)
	n, err := b.writePieces(kindData, r)
	if err == nil && n != c.Size && b.err == nil {
		err = fmt.Errorf("content %s has %d bytes instead of %d", c.ID, n, c.Size)
	}
	if err != nil {
		b.writeRecord(kindDrop, nil)
		return err
	}
	b.tail.Contents++
	b.tail.Bytes += c.Size
	return nil
}

// absentListed limits the number of ids in Tail.AbsentFirst.
const absentListed = 100

// Absent counts a content that is needed, but that no member could send.
func (b *Writer) Absent(id mail.ContentID) {
	if b.tail.Absent++; len(b.tail.AbsentFirst) < absentListed {
		b.tail.AbsentFirst = append(b.tail.AbsentFirst, id)
	}
}

// Expired counts a content that was deleted meanwhile and is no longer needed.
func (b *Writer) Expired() { b.tail.Expired++ }

// Err returns the first error of the backup.
func (b *Writer) Err() error { return b.err }

// Close writes the tail. Without it, a Reader rejects the file.
func (b *Writer) Close(c Counts) error {
	b.tail.Counts, b.tail.SHA256 = c, hex.EncodeToString(b.sum.Sum(nil))
	b.writeJSON(kindTail, b.tail)
	return b.err
}
