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
	"mailraft/store"
)

// This file defines the journal's on-disk format and reads it back at startup.
// The journal consists of two mirrored halves, so corruption in one place loses
// nothing. A checkpoint moves its entries to bbolt and starts a new generation
// of frames, overwriting each half from the beginning. That happens when the
// journal fills up, before the end of the log is truncated, and at every
// startup, so all of a generation's frames come from one run and share a salt.
//
// Each append is stored as a frame: a header followed by the entries. Frames
// are zero-padded to whole pages, so that a torn write can't corrupt an earlier
// frame. All numbers are little-endian. The header fields are at these byte
// offsets:
//
//	 0  uint32  CRC-32C of the rest of the frame, excluding padding
//	 4  uint32  length of the header and entries
//	 8  uint64  generation; incremented by each checkpoint
//	16  uint64  salt; a secret random number, new for each run
//	24  uint32  offset of the frame within its half
//	28  uint32  number of entries; 0 in a generation's first frame
//
// An entry consists of its index and term (uint64 each), its time (int64 Unix
// nanoseconds), its type (one byte), the lengths of its data and extensions
// (uint32 each), and then the data and extensions.
//
// Bytes from earlier generations remain after the last frame. Mail senders
// control some of those bytes, but can't forge a frame without knowing the
// salt.
const (
	framePage      = 4 << 10
	frameHeaderLen = 32
	entryHeaderLen = 33
)

// frameLen returns the length in bytes of a frame holding logs, including padding.
func frameLen(logs []*raft.Log) int {
	n := frameHeaderLen
	for _, l := range logs {
		n += entryHeaderLen + len(l.Data) + len(l.Extensions)
	}
	return roundUpToPage(n)
}

func roundUpToPage(n int) int {
	return (n + framePage - 1) &^ (framePage - 1)
}

// appendFrame encodes logs as a frame and appends it to b, which must be empty.
// The frame isn't valid until it has been passed to sealFrame. These are
// separate steps because the frame's size determines whether a checkpoint is
// needed first, which would change its generation and offset.
func appendFrame(b []byte, logs []*raft.Log) []byte {
	le := binary.LittleEndian
	b = append(b, make([]byte, frameHeaderLen)...)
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

// sealFrame completes the frame in b by filling in its generation, salt, offset
// and checksum.
func sealFrame(b []byte, generation, salt uint64, off int64) {
	le := binary.LittleEndian
	le.PutUint64(b[8:], generation)
	le.PutUint64(b[16:], salt)
	le.PutUint32(b[24:], uint32(off))
	le.PutUint32(b, crc32.Checksum(b[4:le.Uint32(b[4:])], castagnoli))
}

// journalFrame is a decoded and verified frame.
type journalFrame struct {
	generation, salt uint64
	size             int // bytes, including padding
	logs             []*raft.Log
}

// parseFrame decodes the frame at offset off in one half of the journal. It
// returns nil if the frame is invalid.
func parseFrame(half []byte, off int) *journalFrame {
	le := binary.LittleEndian
	b := half[off:]

	if len(b) < frameHeaderLen {
		return nil
	}
	length := int(le.Uint32(b[4:]))
	if length < frameHeaderLen || length > len(b) {
		return nil
	}
	if le.Uint32(b[24:]) != uint32(off) || le.Uint32(b) != crc32.Checksum(b[4:length], castagnoli) {
		return nil
	}

	f := &journalFrame{generation: le.Uint64(b[8:]), salt: le.Uint64(b[16:]), size: roundUpToPage(length)}
	entries := int(le.Uint32(b[28:]))
	b = b[frameHeaderLen:length]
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

// parseEntry decodes the entry at the start of b and returns the remaining
// bytes. ok is false if b is too short. The entry's data aliases b.
func parseEntry(b []byte) (l *raft.Log, rest []byte, ok bool) {
	le := binary.LittleEndian
	if len(b) < entryHeaderLen {
		return nil, nil, false
	}
	l = &raft.Log{Index: le.Uint64(b), Term: le.Uint64(b[8:]), Type: raft.LogType(b[24])}
	if at := int64(le.Uint64(b[16:])); at != 0 {
		l.AppendedAt = time.Unix(0, at)
	}
	data, ext := uint64(le.Uint32(b[25:])), uint64(le.Uint32(b[29:]))
	b = b[entryHeaderLen:]
	if data+ext > uint64(len(b)) {
		return nil, nil, false
	}
	l.Data, l.Extensions = b[:data:data], b[data:data+ext:data+ext]
	return l, b[data+ext:], true
}

// readJournal returns the journal's current generation and its entries. A frame
// only needs to be valid in one half. A frame that's invalid in both is assumed
// to be a torn write, and marks the end of the journal.
func readJournal(f vfs.File) (generation uint64, logs []*raft.Log, err error) {
	if fd := f.Fd(); fd != vfs.InvalidFd {
		platform.AdviseRandomAccess(fd) // have the kernel cache individual pages; see createJournal
	}

	b, err := readHalves(f)
	if err != nil {
		return 0, nil, err
	}

	// The frame at offset 0 has no entries, but gives the current generation
	// and salt. A crash during a checkpoint can leave the halves in different
	// generations, so use the newer of the valid frames.
	first := parseFrame(b[:journalHalf], 0)
	second := parseFrame(b[journalHalf:], 0)
	if first == nil || second != nil && second.generation > first.generation {
		first = second
	}
	if first == nil {
		return 0, nil, corruptionErrorf("the first frame of the journal is invalid")
	}

	for off := first.size; off < journalHalf; {
		frame := findFrame(b, off, first)
		if frame == nil {
			break
		}
		for _, l := range frame.logs {
			if n := len(logs); n > 0 && l.Index != logs[n-1].Index+1 {
				// Some appends, such as those too large for a frame, go directly to
				// bbolt and leave a gap in the journal. Everything before the gap
				// was moved to bbolt first, so we can drop it.
				logs = nil
			}
			logs = append(logs, l)
		}
		off += frame.size
	}
	return first.generation, logs, nil
}

// readHalves reads the whole journal file. Unreadable pages are returned as
// zeros, so that the other half's copy is used instead.
func readHalves(f vfs.File) ([]byte, error) {
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if info.Size() != 2*journalHalf {
		return nil, corruptionErrorf("the journal is %d bytes, expected %d", info.Size(), 2*journalHalf)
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

// findFrame looks in both halves for a frame at off with the same generation
// and salt as first. It returns nil if there is none.
func findFrame(b []byte, off int, first *journalFrame) *journalFrame {
	for _, half := range [][]byte{b[:journalHalf], b[journalHalf:]} {
		if f := parseFrame(half, off); f != nil && f.generation == first.generation && f.salt == first.salt {
			return f
		}
	}
	return nil
}

// emptyJournal returns the contents of a new journal file. Each half starts
// with a frame that has no entries, and whose generation and salt are zero.
// Opening the journal runs a checkpoint, which writes a real salt before any
// entries are added.
func emptyJournal() []byte {
	first := appendFrame(nil, nil)
	sealFrame(first, 0, 0, 0)
	b := make([]byte, 2*journalHalf)
	copy(b, first)
	copy(b[journalHalf:], first)
	return b
}

// createJournal atomically creates an empty journal. The file is written at its
// full length, so that later writes don't change its metadata.
//
// We write one page at a time because the kernel caches a large write as a
// single unit, and would write all of it back whenever one page changed.
func createJournal(fs vfs.FS, path string) error {
	tmpPath := path + ".new"
	f, err := fs.Create(tmpPath, vfs.WriteCategoryUnspecified)
	if err != nil {
		return fmt.Errorf("create: %w", err)
	}
	for b := emptyJournal(); len(b) > 0 && err == nil; b = b[framePage:] {
		_, err = f.Write(b[:framePage])
	}
	if err = errors.Join(err, f.Sync(), f.Close()); err == nil {
		err = fs.Rename(tmpPath, path)
	}
	if err != nil {
		return err
	}
	return store.SyncDir(fs, fs.PathDir(path))
}
