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

// A stream carries all replicated rows to another member as a snapshot, or into a backup. The reader
// checks the whole stream, so that a damaged or incomplete one never replaces a good state.
//
// A stream begins with streamMagic. Rows follow in key order, each with the length of its key, the length
// of its value, the key and the value. After them are two zero lengths, and a CRC-32C of everything before
// it. Lengths and the checksum have 4 bytes, big endian.
const (
	streamMagic = "mailraft state 1\n"
	lengths     = 8                        // bytes of the two lengths before each row
	writeSize   = 256 << 10                // approximate bytes of one write
	keyMax      = 2 * command.EntrySizeMax // a key consists of parts of one entry
	valueMax    = 64 << 20
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// streamSize returns how many bytes writeStream writes for the same state.
func streamSize(t tables.Tables) int64 {
	n := int64(len(streamMagic) + lengths + crc32.Size)
	for k, v := range t.Scan(tables.ReplicatedLow, tables.ReplicatedHigh) {
		n += int64(lengths + len(k) + len(v))
	}
	return n
}

// writeStream writes all replicated rows.
func writeStream(w io.Writer, t tables.Tables) error {
	return writeRows(w, t.Scan(tables.ReplicatedLow, tables.ReplicatedHigh))
}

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

// ErrSnapshot is returned for a stream that is damaged or incomplete.
var ErrSnapshot = errors.New("malformed or corrupt snapshot")

// streamReader reads a snapshot stream. The checksum comes last, so the rows may
// only be used after fault has returned nil.
type streamReader struct {
	r        io.Reader
	position func(v []byte) error // if set, checks the row tables.AppliedKey; its error ends the reading
	err      error
}

// rows iterates over the rows. Keys and values are only valid until the next
// iteration.
func (s *streamReader) rows() iter.Seq2[[]byte, []byte] {
	return func(yield func(k, v []byte) bool) {
		in := bufio.NewReaderSize(s.r, 256<<10)
		b := make([]byte, len(streamMagic))
		if _, err := io.ReadFull(in, b); err != nil || string(b) != streamMagic {
			s.err = ErrSnapshot
			return
		}

		sum := crc32.Checksum(b, castagnoli)
		var last []byte
		checkPosition := s.position // nil after the position was checked

		for {
			k, v, err := readRow(in, &b)
			if err != nil {
				s.err = fmt.Errorf("%w: %w", ErrSnapshot, err)
				return
			}
			sum = crc32.Update(sum, castagnoli, b)
			if len(k) == 0 {
				break
			}

			if string(k) <= string(last) || !bytes.HasPrefix(k, tables.ReplicatedLow) {
				s.err = fmt.Errorf("%w: row out of order", ErrSnapshot)
				return
			}

			if checkPosition != nil && bytes.Equal(k, tables.AppliedKey) {
				if s.err = checkPosition(v); s.err != nil {
					return
				}
				checkPosition = nil
			}

			last = append(last[:0], k...)
			if !yield(k, v) {
				return
			}
		}

		s.err = checkChecksum(in, sum)
		if s.err == nil && checkPosition != nil {
			s.err = fmt.Errorf("%w: missing log position", ErrSnapshot)
		}
	}
}

// fault returns the error that has ended rows early, or nil.
func (s *streamReader) fault() error { return s.err }

// readRow reads a row with its lengths into b. k and v are parts of b.
func readRow(r io.Reader, b *[]byte) (k, v []byte, err error) {
	*b = slices.Grow((*b)[:0], lengths)[:lengths]
	if _, err := io.ReadFull(r, *b); err != nil {
		return nil, nil, err
	}
	keySize := int(binary.BigEndian.Uint32(*b))
	valueSize := int(binary.BigEndian.Uint32((*b)[4:]))
	if keySize > keyMax || valueSize > valueMax {
		return nil, nil, fmt.Errorf("invalid row size: %d-byte key, %d-byte value", keySize, valueSize)
	}
	*b = slices.Grow(*b, keySize+valueSize)[:lengths+keySize+valueSize]
	row := (*b)[lengths:]
	if _, err := io.ReadFull(r, row); err != nil {
		return nil, nil, err
	}
	return row[:keySize:keySize], row[keySize:], nil
}

func checkChecksum(r io.Reader, sum uint32) error {
	var c [crc32.Size]byte
	if _, err := io.ReadFull(r, c[:]); err != nil || binary.BigEndian.Uint32(c[:]) != sum {
		return fmt.Errorf("%w: missing or incorrect checksum", ErrSnapshot)
	}
	return nil
}
