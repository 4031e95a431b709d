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
	"slices"

	"mailraft/internal/mail"

	"github.com/fxamacker/cbor/v2"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Writer writes a backup as one stream, so that a member can send it without storing it first. Call Write
// for the rows of the state, then Content for the bytes of each message, then Close. Close writes the
// tail, a last record with a checksum of the whole file. After an error, the Writer writes nothing more.
type Writer struct {
	out  io.Writer
	sum  hash.Hash
	tail Tail
	err  error
}

// NewWriter writes the head of a backup.
func NewWriter(out io.Writer, h Head) *Writer {
	w := &Writer{out: out, sum: sha256.New()}
	w.write([]byte(magic))
	w.writeJSON(kindHead, h)
	return w
}

func (w *Writer) write(p []byte) {
	if w.err == nil {
		w.sum.Write(p)
		_, w.err = w.out.Write(p)
	}
}

func (w *Writer) writeRecord(k kind, payload []byte) {
	head := binary.BigEndian.AppendUint32([]byte{byte(k)}, uint32(len(payload)))
	sum := crc32.Update(crc32.Checksum(head, castagnoli), castagnoli, payload)
	w.write(head)
	w.write(payload)
	w.write(binary.BigEndian.AppendUint32(nil, sum))
}

func (w *Writer) writeJSON(k kind, v any) {
	p, err := json.Marshal(v)
	if err == nil && len(p) > pieceMax {
		err = fmt.Errorf("%d bytes", len(p))
	}
	if err != nil && w.err == nil {
		w.err = fmt.Errorf("write backup: %w", err)
	}
	w.writeRecord(k, p)
}

// writePieces writes a stream as records of one kind. It returns errors of r; errors of the
// backup are in w.err.
func (w *Writer) writePieces(k kind, r io.Reader) (n int64, readErr error) {
	buf := make([]byte, pieceMax)
	for w.err == nil {
		m, err := io.ReadFull(r, buf)
		if m > 0 {
			w.writeRecord(k, buf[:m])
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
func (w *Writer) Write(p []byte) (int, error) {
	for piece := range slices.Chunk(p, pieceMax) {
		w.writeRecord(kindState, piece)
	}
	w.tail.State += int64(len(p))
	return len(p), w.err
}

// Content writes a content. If r fails, Content returns the error and marks the content as
// incomplete, and the backup can continue. Errors of the backup itself are returned by Err.
func (w *Writer) Content(c mail.Content, r io.Reader) error {
	p, err := cbor.Marshal(c)
	if err != nil {
		return fmt.Errorf("write backup: %w", err)
	}
	w.writeRecord(kindContent, p)
	n, err := w.writePieces(kindData, r)
	if err == nil && n != c.Size && w.err == nil {
		err = fmt.Errorf("content %s is %d bytes, expected %d", c.ID, n, c.Size)
	}
	if err != nil {
		w.writeRecord(kindDrop, nil)
		return err
	}
	w.tail.Contents++
	w.tail.Bytes += c.Size
	return nil
}

// absentListed limits the number of ids in Tail.AbsentFirst.
const absentListed = 100

// Absent counts a content that is needed, but that no member could send.
func (w *Writer) Absent(id mail.ContentID) {
	w.tail.Absent++
	if len(w.tail.AbsentFirst) < absentListed {
		w.tail.AbsentFirst = append(w.tail.AbsentFirst, id)
	}
}

// Expired counts a content that was deleted meanwhile and is no longer needed.
func (w *Writer) Expired() { w.tail.Expired++ }

// Err returns the first error of the backup.
func (w *Writer) Err() error { return w.err }

// Close writes the tail. Without it, a Reader rejects the file.
func (w *Writer) Close(c Counts) error {
	w.tail.Counts = c
	w.tail.SHA256 = hex.EncodeToString(w.sum.Sum(nil))
	w.writeJSON(kindTail, w.tail)
	return w.err
}
