package raftlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"

	"mailraft/internal/platform"
)

// This file has the format of the journal, and reads the journal after a crash. The journal is a small
// write-ahead file for the newest entries of the Raft log, which are later moved to the database bbolt (see
// journal.go). It has two halves with the same contents, so that one damaged place loses nothing.
//
// A frame is the record of one append. It has a header and entries, and is filled up with zeros to
// whole pages, so that an interrupted append cannot damage an earlier one. All numbers are little
// endian.
//
//	 0  uint32  CRC-32C of the rest, up to the length
//	 4  uint32  length of header and entries
//	 8  uint64  generation: increases each time the journal is overwritten from its beginning
//	16  uint64  salt: a secret random number
//	24  uint32  offset in its half of the file; each half has a copy of each frame
//	28  uint32  number of entries; 0 in the first frame of a generation
//
// An entry consists of index, term (uint64 each), time (int64, nanoseconds since 1970),
// type (one byte), the lengths of data and extensions (uint32 each), data, and extensions.
//
// After the last frame, the file still has bytes of earlier generations. Senders of mail
// can choose some of these bytes, but they cannot forge a frame, because they do not know
// the salt.
const (
	framePage = 4 << 10
	frameHead = 32
	entryHead = 33
)

// frameLen returns the length of a frame with these entries, in whole pages.
func frameLen(logs []*raft.Log) int {
	n := frameHead
	for _, l := range logs {
		n += entryHead + len(l.Data) + len(l.Extensions)
	}
	return roundUpToPage(n)
}

func roundUpToPage(n int) int {
	return (n + framePage - 1) &^ (framePage - 1)
}

// appendFrame appends a frame to b, which must be empty. The frame is valid only after
// sealFrame.
func appendFrame(b []byte, logs []*raft.Log) []byte {
	le := binary.LittleEndian
	b = append(b, make([]byte, frameHead)...)
	for _, l := range logs {
		var at int64
		if !l.AppendedAt.IsZero() {
			at = l.AppendedAt.UnixNano()
		}
		b = le.AppendUint64(b, l.Index)
		b = le.AppendUint64(b, l.Term)
		b = le.AppendUint64(b, uint64(at))
		b = append(b, byte(l.Type))
		b = le.AppendUint32(b, uint32(len(l.Data)))
		b = le.AppendUint32(b, uint32(len(l.Extensions)))
		b = append(b, l.Data...)
		b = append(b, l.Extensions...)
	}
	le.PutUint32(b[4:], uint32(len(b)))
	le.PutUint32(b[28:], uint32(len(logs)))
	return append(b, make([]byte, roundUpToPage(len(b))-len(b))...)
}

// sealFrame writes generation, salt, offset and checksum into the header of a frame.
func sealFrame(b []byte, generation, salt uint64, off int64) {
	le := binary.LittleEndian
	le.PutUint64(b[8:], generation)
	le.PutUint64(b[16:], salt)
	le.PutUint32(b[24:], uint32(off))
	le.PutUint32(b, crc32.Checksum(b[4:le.Uint32(b[4:])], castagnoli))
}

// journalFrame is a frame that was read and verified.
type journalFrame struct {
	generation, salt uint64
	size             int // in bytes, rounded up to whole pages
	logs             []*raft.Log
}

// parseFrame returns the frame at off of one half, or nil if there is no valid one.
func parseFrame(half []byte, off int) *journalFrame {
	le := binary.LittleEndian
	b := half[off:]

	if len(b) < frameHead {
		return nil
	}
	length := int(le.Uint32(b[4:]))
	if length < frameHead || length > len(b) {
		return nil
	}
	if le.Uint32(b[24:]) != uint32(off) || le.Uint32(b) != crc32.Checksum(b[4:length], castagnoli) {
		return nil
	}

	f := &journalFrame{generation: le.Uint64(b[8:]), salt: le.Uint64(b[16:]), size: roundUpToPage(length)}
	entries := int(le.Uint32(b[28:]))
	b = b[frameHead:length]
	for range entries {
		l, rest, ok := parseEntry(b)
		if !ok {
			return nil
		}
		f.logs = append(f.logs, l)
		b = rest
	}

	if len(b) > 0 {
		return nil
	}
	return f
}

func parseEntry(b []byte) (l *raft.Log, rest []byte, ok bool) {
	le := binary.LittleEndian
	if len(b) < entryHead {
		return nil, nil, false
	}
	l = &raft.Log{Index: le.Uint64(b), Term: le.Uint64(b[8:]), Type: raft.LogType(b[24])}
	if at := int64(le.Uint64(b[16:])); at != 0 {
		l.AppendedAt = time.Unix(0, at)
	}
	data, ext := uint64(le.Uint32(b[25:])), uint64(le.Uint32(b[29:]))
	b = b[entryHead:]
	if data+ext > uint64(len(b)) {
		return nil, nil, false
	}
	l.Data, l.Extensions = b[:data:data], b[data:data+ext:data+ext]
	return l, b[data+ext:], true
}

// readJournal returns the current generation and its entries. A frame counts if it is valid
// in one of the halves. If it is valid in neither, it was being written during a crash, so
// it is the end.
func readJournal(f vfs.File) (generation uint64, logs []*raft.Log, err error) {
	if fd := f.Fd(); fd != vfs.InvalidFd {
		platform.AdviseRandomAccess(fd) // makes the kernel cache single pages: see createJournal
	}

	b, err := readHalves(f)
	if err != nil {
		return 0, nil, err
	}

	first := parseFrame(b[:journalHalf], 0)
	second := parseFrame(b[journalHalf:], 0)
	if first == nil || second != nil && second.generation > first.generation {
		first = second // the disk has kept an old page in the first half
	}
	if first == nil {
		return 0, nil, damaged("the first frame of the journal is invalid")
	}

	for off := first.size; off < journalHalf; {
		frame := findFrame(b, off, first)
		if frame == nil {
			break
		}
		for _, l := range frame.logs {
			if n := len(logs); n > 0 && l.Index != logs[n-1].Index+1 {
				logs = nil // entries in between went to bbolt directly, after all earlier ones
			}
			logs = append(logs, l)
		}
		off += frame.size
	}
	return first.generation, logs, nil
}

// readHalves reads the file. Pages that cannot be read become zero, because the other half
// has their contents.
func readHalves(f vfs.File) ([]byte, error) {
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if info.Size() != 2*journalHalf {
		return nil, damaged("the journal is %d bytes, expected %d", info.Size(), 2*journalHalf)
	}
	b := make([]byte, 2*journalHalf)
	if _, err := f.ReadAt(b, 0); err == nil || errors.Is(err, io.EOF) {
		return b, nil
	}
	for off := 0; off < len(b); off += framePage {
		if _, err := f.ReadAt(b[off:off+framePage], int64(off)); err != nil && !errors.Is(err, io.EOF) {
			clear(b[off : off+framePage])
		}
	}
	return b, nil
}

// findFrame returns the frame at off that belongs to the same generation as first, from
// either half, or nil.
func findFrame(b []byte, off int, first *journalFrame) *journalFrame {
	for _, half := range [][]byte{b[:journalHalf], b[journalHalf:]} {
		if f := parseFrame(half, off); f != nil && f.generation == first.generation && f.salt == first.salt {
			return f
		}
	}
	return nil
}

// emptyJournal returns the contents of a new journal.
func emptyJournal() []byte {
	first := appendFrame(nil, nil)
	sealFrame(first, 0, 0, 0)
	b := make([]byte, 2*journalHalf)
	copy(b, first)
	copy(b[journalHalf:], first)
	return b
}

// createJournal creates the file completely or not at all. The file gets its full length,
// so that later writes change no metadata. It is written in single pages, because the
// kernel keeps a large write as one unit in its cache, and would write all of it again when
// a page changes.
func createJournal(fs vfs.FS, path string) error {
	name := path + ".new"
	f, err := fs.Create(name, vfs.WriteCategoryUnspecified)
	if err != nil {
		return fmt.Errorf("create: %w", err)
	}
	for b := emptyJournal(); len(b) > 0 && err == nil; b = b[framePage:] {
		_, err = f.Write(b[:framePage])
	}
	if err = errors.Join(err, f.Sync(), f.Close()); err == nil {
		err = fs.Rename(name, path)
	}
	if err != nil {
		return err
	}
	return syncDir(fs, fs.PathDir(path))
}
