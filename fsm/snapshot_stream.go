package fsm

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"iter"
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
)

// Snapshots and backups share a stream format that carries all replicated rows.
// The reader validates the entire stream, so a corrupt or truncated one never
// replaces a good state.
//
// A stream starts with streamMagic, followed by the rows in key order. Each row
// consists of the key length, value length, key and value. Two zero lengths
// mark the end, followed by a CRC-32C of everything before it. Lengths and the
// checksum are 4 bytes each, big endian.
const (
	streamMagic   = "mailraft state 1\n"
	rowHeaderSize = 8                        // key length and value length
	writeSize     = 256 << 10                // approximate bytes per write
	maxKeySize    = 2 * command.MaxEntrySize // keys are built from parts of a single entry
	maxValueSize  = 64 << 20
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// streamSize returns the number of bytes that writeStream would write for t.
func streamSize(t tables.Tables) int64 {
	n := int64(len(streamMagic) + rowHeaderSize + crc32.Size)
	for k, v := range t.Scan(tables.ReplicatedLow, tables.ReplicatedHigh) {
		n += int64(rowHeaderSize + len(k) + len(v))
	}
	return n
}

// writeStream writes all of t's replicated rows to w.
func writeStream(w io.Writer, t tables.Tables) error {
	return writeRows(w, t.Scan(tables.ReplicatedLow, tables.ReplicatedHigh))
}

// writeRows writes a complete stream containing rows, which must be in key order.
func writeRows(w io.Writer, rows iter.Seq2[[]byte, []byte]) error {
	b := append(make([]byte, 0, 2*writeSize), streamMagic...)
	var sum uint32
	for k, v := range rows {
		b = appendRow(b, k, v)
		if len(b) < writeSize {
			continue
		}
		sum = crc32.Update(sum, castagnoli, b)
		if _, err := w.Write(b); err != nil {
			return err
		}
		b = b[:0]
	}
	// An empty row marks the end.
	b = appendRow(b, nil, nil)
	sum = crc32.Update(sum, castagnoli, b)
	_, err := w.Write(binary.BigEndian.AppendUint32(b, sum))
	return err
}

func appendRow(b, k, v []byte) []byte {
	b = binary.BigEndian.AppendUint32(b, uint32(len(k)))
	b = binary.BigEndian.AppendUint32(b, uint32(len(v)))
	return append(append(b, k...), v...)
}

// ErrCorruptSnapshot is returned for a corrupt or truncated snapshot or backup.
var ErrCorruptSnapshot = errors.New("malformed or corrupt snapshot")

// streamReader reads a snapshot stream. The checksum comes last, so the rows
// can't be trusted until iteration has finished and readErr returns nil.
type streamReader struct {
	r             io.Reader
	checkPosition func(v []byte) error // optional; validates the row that holds the snapshot's log position
	err           error
}

// rows iterates over the stream's rows. Keys and values are only valid until
// the next iteration.
func (s *streamReader) rows() iter.Seq2[[]byte, []byte] {
	return func(yield func(k, v []byte) bool) {
		in := bufio.NewReaderSize(s.r, 256<<10)
		b := make([]byte, len(streamMagic))
		if _, err := io.ReadFull(in, b); err != nil || string(b) != streamMagic {
			s.err = ErrCorruptSnapshot
			return
		}

		sum := crc32.Checksum(b, castagnoli)
		var prevKey []byte
		checkPosition := s.checkPosition // set to nil once it has run

		for {
			k, v, err := readRow(in, &b)
			if err != nil {
				s.err = fmt.Errorf("%w: %w", ErrCorruptSnapshot, err)
				return
			}
			sum = crc32.Update(sum, castagnoli, b)
			if len(k) == 0 {
				break
			}

			// Keys must be strictly increasing, and have the prefix shared by
			// all replicated rows.
			if string(k) <= string(prevKey) || !bytes.HasPrefix(k, tables.ReplicatedLow) {
				s.err = fmt.Errorf("%w: row out of order", ErrCorruptSnapshot)
				return
			}

			if checkPosition != nil && bytes.Equal(k, tables.AppliedKey) {
				if s.err = checkPosition(v); s.err != nil {
					return
				}
				checkPosition = nil
			}

			prevKey = append(prevKey[:0], k...)
			if !yield(k, v) {
				return
			}
		}

		s.err = checkChecksum(in, sum)
		if s.err == nil && checkPosition != nil {
			s.err = fmt.Errorf("%w: missing log position", ErrCorruptSnapshot)
		}
	}
}

// readErr returns the error encountered by rows, if any.
func (s *streamReader) readErr() error { return s.err }

// readRow reads one row, including its header, into *b, growing it if
// necessary. The returned k and v point into *b.
func readRow(r io.Reader, b *[]byte) (k, v []byte, err error) {
	*b = slices.Grow((*b)[:0], rowHeaderSize)[:rowHeaderSize]
	if _, err := io.ReadFull(r, *b); err != nil {
		return nil, nil, err
	}
	keySize := int(binary.BigEndian.Uint32(*b))
	valueSize := int(binary.BigEndian.Uint32((*b)[4:]))
	if keySize > maxKeySize || valueSize > maxValueSize {
		return nil, nil, fmt.Errorf("invalid row size: %d-byte key, %d-byte value", keySize, valueSize)
	}
	*b = slices.Grow(*b, keySize+valueSize)[:rowHeaderSize+keySize+valueSize]
	row := (*b)[rowHeaderSize:]
	if _, err := io.ReadFull(r, row); err != nil {
		return nil, nil, err
	}
	return row[:keySize:keySize], row[keySize:], nil
}

func checkChecksum(r io.Reader, sum uint32) error {
	var c [crc32.Size]byte
	if _, err := io.ReadFull(r, c[:]); err != nil || binary.BigEndian.Uint32(c[:]) != sum {
		return fmt.Errorf("%w: missing or incorrect checksum", ErrCorruptSnapshot)
	}
	return nil
}
