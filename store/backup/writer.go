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

// Writer writes a backup as a stream, so that a member can send one without
// storing it first. Call Write with the serialized replicated state, then
// WriteContent for each message's content, then Close.
//
// Errors are sticky: once a write has failed, nothing more is written. See Err.
type Writer struct {
	out io.Writer
	// sum is the SHA-256 of everything written so far. It goes in the trailer,
	// along with the running totals.
	sum     hash.Hash
	trailer Trailer
	chunk   []byte // buffer for writeChunks
	err     error
}

// NewWriter returns a Writer for out, and writes the file signature and header.
// Any error is reported by Err and Close.
func NewWriter(out io.Writer, h Header) *Writer {
	w := &Writer{out: out, sum: sha256.New(), chunk: make([]byte, maxPayloadSize)}
	w.write([]byte(magic))
	w.writeJSON(kindHeader, h)
	return w
}

func (w *Writer) write(p []byte) {
	if w.err == nil {
		w.sum.Write(p)
		_, w.err = w.out.Write(p)
	}
}

// writeRecord writes the kind, the payload's length, the payload and a CRC-32C
// of all three.
func (w *Writer) writeRecord(k kind, payload []byte) {
	head := binary.BigEndian.AppendUint32([]byte{byte(k)}, uint32(len(payload)))
	sum := crc32.Update(crc32.Checksum(head, castagnoli), castagnoli, payload)
	w.write(head)
	w.write(payload)
	w.write(binary.BigEndian.AppendUint32(nil, sum))
}

func (w *Writer) writeJSON(k kind, v any) {
	p, err := json.Marshal(v)
	if err == nil && len(p) > maxPayloadSize {
		err = fmt.Errorf("%d bytes", len(p))
	}
	if err != nil && w.err == nil {
		w.err = fmt.Errorf("write backup: %w", err)
	}
	w.writeRecord(k, p)
}

// writeChunks copies r into records of kind k and returns the number of bytes
// copied. It only returns errors from r. Write errors are stored in w.err.
func (w *Writer) writeChunks(k kind, r io.Reader) (n int64, readErr error) {
	for w.err == nil {
		m, err := io.ReadFull(r, w.chunk)
		if m > 0 {
			w.writeRecord(k, w.chunk[:m])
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

// Write appends p to the backup's state section. It implements io.Writer.
func (w *Writer) Write(p []byte) (int, error) {
	for chunk := range slices.Chunk(p, maxPayloadSize) {
		w.writeRecord(kindState, chunk)
	}
	w.trailer.StateBytes += int64(len(p))
	return len(p), w.err
}

// WriteContent writes the content described by c, reading its data from r. If r
// fails or yields the wrong number of bytes, WriteContent marks the item as
// incomplete and returns an error. The backup is still usable, and the caller
// may retry.
//
// Errors writing the backup itself aren't returned here, so check Err as well.
func (w *Writer) WriteContent(c mail.Content, r io.Reader) error {
	p, err := cbor.Marshal(c)
	if err != nil {
		return fmt.Errorf("write backup: %w", err)
	}
	w.writeRecord(kindContent, p)
	n, err := w.writeChunks(kindData, r)
	if err == nil && n != c.Size && w.err == nil {
		err = fmt.Errorf("content %s is %d bytes, expected %d", c.ID, n, c.Size)
	}
	if err != nil {
		// We can't take back what's already been streamed, so tell the reader
		// to discard it.
		w.writeRecord(kindDrop, nil)
		return err
	}
	w.trailer.ContentCount++
	w.trailer.ContentBytes += c.Size
	return nil
}

// maxAbsentIDs is the maximum length of Trailer.FirstAbsentIDs.
const maxAbsentIDs = 100

// RecordAbsent records in the trailer that content is still needed but that no
// member could supply it.
func (w *Writer) RecordAbsent(id mail.ContentID) {
	w.trailer.Absent++
	if len(w.trailer.FirstAbsentIDs) < maxAbsentIDs {
		w.trailer.FirstAbsentIDs = append(w.trailer.FirstAbsentIDs, id)
	}
}

// RecordExpired records in the trailer that content was omitted because its
// message expired, and was deleted from the cluster, during the backup.
func (w *Writer) RecordExpired() { w.trailer.Expired++ }

// Err returns the first error that occurred while writing the backup.
func (w *Writer) Err() error { return w.err }

// Close writes the trailer, which includes c and a checksum of the file. A
// Reader rejects a backup without one. Close doesn't close the underlying
// writer.
func (w *Writer) Close(c Counts) error {
	w.trailer.Counts = c
	w.trailer.SHA256 = hex.EncodeToString(w.sum.Sum(nil))
	w.writeJSON(kindTrailer, w.trailer)
	return w.err
}
