package content

import (
	"bytes"
	"errors"
	"io"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"mailraft/internal/mail"
)

// newCheckDir returns a file system containing a segment and its index. If
// index is empty, the index is omitted.
func newCheckDir(t *testing.T, segment string, seg []byte, index string, idx []byte) vfs.FS {
	t.Helper()
	fs := vfs.NewMem()
	if err := fs.MkdirAll("content", 0o700); err != nil {
		t.Fatal(err)
	}
	writeFile(t, fs, segment, seg)
	if index != "" {
		writeFile(t, fs, index, idx)
	}
	return fs
}

// runCheck runs Check on a directory with one segment.
func runCheck(t *testing.T, fs vfs.FS) (contents, bads int) {
	t.Helper()
	r, err := Check(fs, "content", func(mail.Content) { contents++ }, func(error) { bads++ })
	if err != nil {
		t.Fatal(err)
	}
	if r.Contents != contents || r.Segments != 1 {
		t.Fatalf("unexpected stats %+v after visiting %d contents", r, contents)
	}
	return contents, bads
}

func TestCheckFindsEachFlippedBit(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	contents := map[int]int{1: 500, 2: 3000, 3: 300 << 10, 4: 0, 5: 70}
	segment, index, seg, idx := newSegmentFile(t, true, contents, []int{1, 2, 3, 4, 5})
	fs := newCheckDir(t, segment, seg, index, idx)
	if n, bad := runCheck(t, fs); n != 5 || bad != 0 {
		t.Fatalf("intact store: got %d contents and %d corruptions", n, bad)
	}
	for name, whole := range map[string][]byte{segment: seg, index: idx} {
		f, err := fs.OpenReadWrite(name, vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}
		for at := range whole {
			if name == segment && (at < segmentHeaderLen || at%97 != 0) {
				continue // the file name duplicates everything in the segment header
			}
			_, err1 := f.WriteAt([]byte{whole[at] ^ 8}, int64(at))
			_, bad := runCheck(t, fs)
			_, err2 := f.WriteAt([]byte{whole[at]}, int64(at))
			if err := errors.Join(err1, err2); err != nil || bad == 0 {
				t.Errorf("a flipped bit in byte %d of %s wasn't detected: %v", at, name, err)
			}
		}
		if err := f.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if all, err := fs.List("content"); err != nil || len(all) != 2 {
		t.Errorf("Check changed the directory: %v, %v", all, err)
	}
	if !bytes.Equal(readFile(t, fs, segment), seg) || !bytes.Equal(readFile(t, fs, index), idx) {
		t.Error("Check modified a file")
	}
	for at := 0; at < len(seg); at += 4001 {
		if _, bad := runCheck(t, newCheckDir(t, segment, seg[:at], index, idx)); bad == 0 {
			t.Errorf("a segment truncated to %d bytes was reported as intact", at)
		}
	}
}

// An open segment can end with an incomplete record, which was never acknowledged.
func TestCheckAllowsAnIncompleteLastRecord(t *testing.T) {
	segment, _, seg, _ := newSegmentFile(t, false, map[int]int{1: 500, 2: 3000}, []int{1, 2})
	if n, bad := runCheck(t, newCheckDir(t, segment, seg[:len(seg)-1], "", nil)); n != 1 || bad != 0 {
		t.Errorf("got %d contents and %d corruptions", n, bad)
	}
}

func TestVerifySegmentDetectsCorruption(t *testing.T) {
	mem := vfs.NewMem()
	s := mustOpen(t, Options{FS: mem, SegmentSize: 8 << 10})
	for n := range 20 {
		mustPut(t, s, n+1, 3000)
	}
	s.Close()
	segments := fileNames(t, mem, segmentSuffix)
	if len(segments) < 4 {
		t.Fatalf("%d segments", len(segments))
	}
	for _, name := range segments[1:3] {
		b := readFile(t, mem, name)
		b[segmentHeaderLen+headerLen+100] ^= 1
		writeFile(t, mem, name, b)
	}
	s = mustOpen(t, Options{FS: mem})
	defer s.Close()
	read, segmentsRead, bad := int64(0), 0, map[mail.ContentID]bool{}
	wait := func(n int64) bool { read += n; return true }
	for next := uint32(0); ; segmentsRead++ {
		var err error
		next, err = s.VerifySegment(next, wait, func(c mail.Content, err error) { bad[c.ID] = true })
		if err != nil {
			t.Fatal(err)
		}
		if next == 0 {
			break
		}
	}
	if read != 20*3000 || segmentsRead != len(segments) || len(bad) != 2 {
		t.Errorf("read %d bytes in %d of %d segments, found %v", read, segmentsRead, len(segments), bad)
	}
	if _, err := s.VerifySegment(0, func(int64) bool { return false }, nil); err == nil {
		t.Error("VerifySegment continued after wait had returned false")
	}
}

// Corruption in a chunk stored in an earlier segment must be detected, but no
// longer reported once the content has been rewritten.
func TestCheckReadsChunksInOtherSegments(t *testing.T) {
	mem := vfs.NewMem()
	s := mustOpen(t, Options{FS: mem, SegmentSize: 300 << 10})
	mustPut(t, s, 1, 1<<20)
	s.Close()
	run := func() (contents, bads int) {
		if _, err := Check(mem, "content", func(mail.Content) { contents++ }, func(error) { bads++ }); err != nil {
			t.Fatal(err)
		}
		return contents, bads
	}
	if n, bad := run(); n != 1 || bad != 0 {
		t.Fatalf("intact store: got %d contents and %d corruptions", n, bad)
	}
	first := fileNames(t, mem, segmentSuffix)[0]
	b := readFile(t, mem, first)
	b[len(b)/2] ^= 1
	writeFile(t, mem, first, b)
	if n, bad := run(); n != 0 || bad == 0 {
		t.Errorf("got %d contents and %d corruptions", n, bad)
	}
	segment, index, seg, idx := newSegmentFile(t, true, map[int]int{1: 500, 2: 3000}, []int{1, 2})
	fs := vfs.NewMem()
	if err := fs.MkdirAll("content", 0o700); err != nil {
		t.Fatal(err)
	}
	seg[segmentHeaderLen+headerLen+100] ^= 1
	writeFile(t, fs, segment, seg)
	writeFile(t, fs, index, idx)
	if err := fs.Remove(index); err != nil {
		t.Fatal(err)
	}
	s = mustOpen(t, Options{FS: fs}) // rebuilds the index without the corrupt content
	mustPut(t, s, 1, 500)
	s.Close()
	intact, bads := 0, 0
	if _, err := Check(fs, "content", func(mail.Content) { intact++ }, func(error) { bads++ }); err != nil || intact != 2 || bads != 0 {
		t.Errorf("after storing the content again: got %d contents, %d corruptions, %v; want 2 and 0", intact, bads, err)
	}
}

// Callers that test for io.EOF with errors.Is must not mistake a truncated
// segment for the end of the blob.
func TestDamageDoesNotMatchEOF(t *testing.T) {
	mem := vfs.NewMem()
	s := mustOpen(t, Options{FS: mem})
	defer s.Close()
	mustPut(t, s, 1, 3000)
	segment := fileNames(t, mem, segmentSuffix)[0]
	writeFile(t, mem, segment, readFile(t, mem, segment)[:1000])

	_, _, err := get(s, 1)
	if !errors.Is(err, ErrDamaged) || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("got %v, want ErrDamaged and no EOF", err)
	}
}
