package content

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"mailraft/internal/mail"
	"mailraft/internal/platform"
)

// fileNames returns the sorted paths of the store's files that have the given suffix.
func fileNames(t testing.TB, fs vfs.FS, suffix string) []string {
	t.Helper()
	all, err := fs.List("content")
	if err != nil {
		t.Fatal(err)
	}
	var out []string
	for _, n := range all {
		if strings.HasSuffix(n, suffix) {
			out = append(out, fs.PathJoin("content", n))
		}
	}
	slices.Sort(out)
	return out
}

func readFile(t testing.TB, fs vfs.FS, name string) []byte {
	t.Helper()
	f, err := fs.Open(name)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		t.Fatal(err)
	}
	b := make([]byte, st.Size())
	if _, err := f.ReadAt(b, 0); err != nil && len(b) > 0 {
		t.Fatal(err)
	}
	return b
}

func writeFile(t testing.TB, fs vfs.FS, name string, b []byte) {
	t.Helper()
	f, err := fs.Create(name, vfs.WriteCategoryUnspecified)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.Write(bytes.Clone(b)); err != nil {
		t.Fatal(err)
	}
}

// newSegmentFile builds a segment with blobs in the given order. If sealed is
// set, it closes the store cleanly and also returns the index. Otherwise it
// simulates a crash.
func newSegmentFile(t testing.TB, sealed bool, contents map[int]int, order []int) (segment, index string, seg, idx []byte) {
	t.Helper()
	mem := vfs.NewCrashableMem()
	s := mustOpen(t, Options{FS: mem})
	for _, n := range order {
		mustPut(t, s, n, contents[n])
	}
	var fs vfs.FS = mem
	if !sealed {
		fs = mem.CrashClone(vfs.CrashCloneCfg{})
	}
	s.Close()
	segment = fileNames(t, fs, segmentSuffix)[0]
	seg = readFile(t, fs, segment)
	if sealed {
		index = fileNames(t, fs, indexSuffix)[0]
		idx = readFile(t, fs, index)
	}
	return segment, index, seg, idx
}

// countIntact returns the number of readable blobs, and fails the test if any
// of them has the wrong bytes.
func countIntact(t *testing.T, s *Store, contents map[int]int) int {
	t.Helper()
	intact := 0
	for n, size := range contents {
		b, _, err := get(s, n)
		switch {
		case err == nil && bytes.Equal(b, testData(n, size)):
			intact++
		case err == nil:
			t.Errorf("content %d was returned with wrong bytes", n)
		case !errors.Is(err, ErrDamaged) && !errors.Is(err, ErrNotFound):
			t.Errorf("content %d: %v", n, err)
		}
	}
	return intact
}

// Truncate the open segment at each byte of its last record. Only the last blob
// may be lost.
func TestCrashDuringLastRecord(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	for _, last := range []struct{ size, record int }{{200, headerLen + 200}, {300 << 10, headerLen + 2*extentLen}} {
		contents := map[int]int{1: 500, 2: 3000, 3: last.size}
		segment, _, seg, _ := newSegmentFile(t, false, contents, []int{1, 2, 3})
		for cut := len(seg) - last.record; cut < len(seg); cut++ {
			b := bytes.Clone(seg[:cut])
			if cut%2 == 0 {
				b = append(b, bytes.Repeat([]byte{0xa5}, 100)...) // the rest of the page has other data
			}
			checkTornTail(t, segment, b, contents)
			if t.Failed() {
				t.Fatalf("failed with the segment truncated to %d of %d bytes", cut, len(seg))
			}
		}
	}
}

// checkTornTail opens a segment in which content 3 is incomplete.
func checkTornTail(t *testing.T, segment string, seg []byte, contents map[int]int) {
	fs := vfs.NewMem()
	fs.MkdirAll("content", 0o700)
	writeFile(t, fs, segment, seg)
	s := mustOpen(t, Options{FS: fs})
	mustGet(t, s, 1, contents[1])
	mustGet(t, s, 2, contents[2])
	if _, _, err := get(s, 3); !errors.Is(err, ErrNotFound) {
		t.Errorf("get of the incomplete content returned %v, want ErrNotFound", err)
	}
	if d := s.Stats().Corruptions; d != 0 {
		t.Errorf("%d damages", d)
	}
	mustPut(t, s, 3, contents[3])
	s.Close()
	s = mustOpen(t, Options{FS: fs})
	for n, size := range contents {
		mustGet(t, s, n, size)
	}
	s.Close()
}

// Recovery skips corruption by searching for the next record's marker. It reads
// the segment one window at a time, so a marker can straddle two windows.
func TestRecordAcrossTwoSearchWindowsIsFound(t *testing.T) {
	const window = segmentHeaderLen + 1 + searchWindowLen // end of the first window
	for start := window - 9; start <= window+1; start++ {
		contents := map[int]int{1: start - segmentHeaderLen - headerLen, 2: 100}
		segment, _, seg, _ := newSegmentFile(t, false, contents, []int{1, 2})
		seg[segmentHeaderLen] ^= 1
		fs := vfs.NewMem()
		fs.MkdirAll("content", 0o700)
		writeFile(t, fs, segment, seg)
		s := mustOpen(t, Options{FS: fs})
		if n := countIntact(t, s, contents); n != 1 {
			t.Errorf("record at %d, %d bytes before the end of a window: %d contents are intact, want 1", start, window-start, n)
		}
		s.Close()
	}
}

func TestTooManyOpenFilesIsNotCorruption(t *testing.T) {
	fs := newFaultyFS(vfs.NewMem())
	s := newFilledStore(t, fs, 25)
	fs.opening = func(string) error { return syscall.EMFILE }
	for _, n := range []int{3, 24} { // in a sealed segment, and in the open one
		if _, _, err := get(s, n); !errors.Is(err, syscall.EMFILE) || errors.Is(err, ErrDamaged) || errors.Is(err, ErrNotFound) {
			t.Errorf("get: %v", err)
		}
	}
	if _, err := s.Create(testID(3)); !errors.Is(err, syscall.EMFILE) {
		t.Errorf("create: %v", err)
	}
	if st, err := s.Sweep(liveOnly(), noFlush); !errors.Is(err, syscall.EMFILE) || st.Removed > 0 {
		t.Errorf("sweep: %+v, %v", st, err)
	}
	fs.opening = nil
	for n := range 25 {
		mustGet(t, s, n, 1000)
	}
	if d := s.Stats().Corruptions; d != 0 {
		t.Errorf("%d damages", d)
	}
}

// An index that is corrupted while the store is open is rebuilt from its segment.
func TestCorruptIndexIsRebuilt(t *testing.T) {
	fs := vfs.NewMem()
	s := newFilledStore(t, fs, 25)
	index := fileNames(t, fs, indexSuffix)[0]
	b := readFile(t, fs, index)
	b[100] ^= 1
	writeFile(t, fs, index, b)
	for n := range 25 {
		mustGet(t, s, n, 1000)
	}
	if d := s.Stats().Corruptions; d != 1 {
		t.Errorf("got %d corruptions, want 1", d)
	}
	if st := mustSweep(t, s, liveOnly(1)); st.Removed != 2 || st.Copied != 1 {
		t.Errorf("the sweep deleted %d segments and copied %d contents, want 2 and 1", st.Removed, st.Copied)
	}
	s.Close()
	s = mustOpen(t, Options{FS: fs})
	mustGet(t, s, 1, 1000)
}

// A rebuilt index omits corrupt blobs, which shifts the later entries toward
// blocks that have already been visited.
func TestContentsSkipsNothingAfterIndexRebuild(t *testing.T) {
	const count = 2 * blockEntries
	fs := vfs.NewMem()
	s := mustOpen(t, Options{FS: fs})
	for n := range count {
		mustPut(t, s, n, 100)
	}
	s.RollAndWait()

	flip := func(suffix string, off int64) {
		name := fileNames(t, fs, suffix)[0]
		b := readFile(t, fs, name)
		b[off] ^= 1
		writeFile(t, fs, name, b)
	}
	seg := s.sealed.segments[0]
	first, err := s.readBlock(seg, 0, nil)
	if err != nil {
		t.Fatal(err)
	}
	flip(segmentSuffix, int64(first[0].off)+headerLen)
	second, _ := seg.blockPosition(1)
	flip(indexSuffix, second)

	listed := map[mail.ContentID]int{}
	for c := range s.Contents {
		listed[c.ID]++
	}
	for n := range count {
		if id := testID(n); id != first[0].ID && listed[id] != 1 {
			t.Errorf("content %d was listed %d times", n, listed[id])
		}
	}
}

// A flipped bit anywhere may lose one blob. The corruption must be reported,
// and reads must never return the wrong bytes.
func TestFlippedBits(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	contents := map[int]int{1: 500, 2: 300 << 10, 3: 200, 4: 4000, 5: 0, 6: 77}
	order := []int{1, 2, 3, 4, 5, 6}
	for _, sealed := range []bool{false, true} {
		segment, index, seg, idx := newSegmentFile(t, sealed, contents, order)
		test := func(seg, idx []byte, at string, off int) (damages int64) {
			fs := vfs.NewMem()
			fs.MkdirAll("content", 0o700)
			writeFile(t, fs, segment, seg)
			if idx != nil {
				writeFile(t, fs, index, idx)
			}
			s := mustOpen(t, Options{FS: fs})
			defer s.Close()
			intact := countIntact(t, s, contents)
			damages = s.Stats().Corruptions
			if sealed && at == "index" && (intact != len(contents) || damages == 0) {
				t.Errorf("bit %d of the index: got %d intact contents, want %d; %d corruptions", off, intact, len(contents), damages)
			}
			if intact < len(contents)-1 {
				t.Errorf("sealed=%v bit in the %s at %d: only %d contents left", sealed, at, off, intact)
			}
			return damages
		}
		last := len(seg) - headerLen - 77
		step := 5
		for off := 0; off < len(seg); off += step {
			if step = 5; off > 1000 && off < last-1000 {
				step = 997 // large data needs fewer samples
			}
			b := bytes.Clone(seg)
			b[off] ^= 1 << (off % 8)
			d := test(b, idx, "segment", off)
			// Each record except the last is followed by one that proves that it was synced.
			if !sealed && off < last && d != 1 {
				t.Errorf("bit at %d of an open segment: %d corruptions reported", off, d)
			}
		}
		for off := 0; off < len(idx); off += 5 {
			b := bytes.Clone(idx)
			b[off] ^= 1 << (off % 8)
			test(seg, b, "index", off)
		}
	}
}

func TestZeroedPage(t *testing.T) {
	contents, order := map[int]int{}, []int{}
	for n := range 20 {
		contents[n] = 3000
		order = append(order, n)
	}
	segment, _, seg, _ := newSegmentFile(t, false, contents, order)
	for off := 0; off+4096 < len(seg); off += 4096 {
		fs := vfs.NewMem()
		fs.MkdirAll("content", 0o700)
		b := bytes.Clone(seg)
		clear(b[off : off+4096])
		writeFile(t, fs, segment, b)
		s := mustOpen(t, Options{FS: fs})
		if intact := countIntact(t, s, contents); intact < 17 {
			t.Errorf("page at %d: only %d contents left", off, intact)
		}
		if s.Stats().Corruptions == 0 && off+4096 < len(seg)-3000-headerLen {
			t.Errorf("page at %d: corruption wasn't reported", off)
		}
		s.Close()
	}
}

// A message has a forged record embedded in it, and the preceding record is
// corrupt. The search for the next valid record must not accept the forgery.
func TestForgedRecord(t *testing.T) {
	const evil = 77
	mem := vfs.NewCrashableMem()
	s := mustOpen(t, Options{FS: mem})
	mustPut(t, s, 1, 100)
	// The sender knows the format and the offset of the message, but not the random part
	// of the first content id.
	off := uint32(segmentHeaderLen + headerLen + 100 + headerLen)
	forged := newBuffer(10)
	forged.record = append(forged.record, "forged 10b"...)
	h := header{kind: kindSmall, length: 10, content: mail.Content{ID: testID(evil), Size: 10}, dataSum: checksum(forged.data())}
	h.encode(forged.record, markerFor(testID(evil), 1), off)
	w, err := s.Create(testID(2))
	if err != nil {
		t.Fatal(err)
	}
	w.Write(forged.record)
	if err := commit(w, 3); err != nil {
		t.Fatal(err)
	}
	mustPut(t, s, 3, 100)
	fs := mem.CrashClone(vfs.CrashCloneCfg{})
	segment := fileNames(t, fs, segmentSuffix)[0]
	b := readFile(t, fs, segment)
	b[segmentHeaderLen+headerLen+100+20] ^= 1 // the header before the forged record
	writeFile(t, fs, segment, b)
	s = mustOpen(t, Options{FS: fs})
	if _, ok := s.Stat(testID(evil)); ok {
		t.Error("a record inside a message was accepted")
	}
	mustGet(t, s, 1, 100)
	mustGet(t, s, 3, 100)
	if s.Stats().Corruptions != 1 {
		t.Errorf("got %d corruptions, want 1", s.Stats().Corruptions)
	}
}

// forget reports the current copy of content n as corrupt.
func forget(s *Store, n int) bool {
	e, at, err := s.find(testID(n))
	return err == nil && s.Invalidate(&Damage{ID: e.ID, instance: position{at.number, e.off}})
}

// Corrupt content can be recreated, and the new copy replaces the old one.
func TestForget(t *testing.T) {
	for _, size := range []int{900, 600 << 10} {
		contents := map[int]int{1: 500, 2: size, 3: 200}
		segment, index, seg, idx := newSegmentFile(t, true, contents, []int{1, 2, 3})
		fs := vfs.NewMem()
		fs.MkdirAll("content", 0o700)
		seg[segmentHeaderLen+headerLen+500+headerLen+size/2] ^= 4
		writeFile(t, fs, segment, seg)
		writeFile(t, fs, index, idx)
		s := mustOpen(t, Options{FS: fs})
		if _, _, err := get(s, 2); !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), testID(2).String()) {
			t.Fatalf("damaged content: %v", err)
		}
		if _, err := s.Create(testID(2)); !errors.Is(err, ErrExists) {
			t.Fatalf("create: %v", err)
		}
		_, _, bad := get(s, 2) // a second reader finds the same damage
		if !forget(s, 2) {
			t.Error("the corrupt content wasn't invalidated")
		}
		if s.Revalidate(testID(2)) {
			t.Error("Revalidate accepted a corrupt copy")
		}
		if _, ok := s.Stat(testID(2)); ok {
			t.Error("Stat found the invalidated content")
		}
		if !forget(s, 1) || !s.Revalidate(testID(1)) {
			t.Error("Revalidate didn't accept an intact copy")
		}
		if s.Revalidate(testID(1)) {
			t.Error("Revalidate returned true for a copy that wasn't invalidated")
		}
		mustPut(t, s, 2, size)
		d := new(Damage)
		if !errors.As(bad, &d) || s.Invalidate(d) {
			t.Errorf("a late report (%v) invalidated the new copy", bad)
		}
		for range 2 {
			for n, size := range contents {
				mustGet(t, s, n, size)
			}
			seen := map[mail.ContentID]int{}
			s.Contents(func(c mail.Content) bool { seen[c.ID]++; return true })
			if len(seen) != 3 || seen[testID(2)] != 1 {
				t.Errorf("contents %v", seen)
			}
			s.Close()
			s = mustOpen(t, Options{FS: fs})
		}
		s.Close()
	}
}

// Cached index blocks must not return content that has been passed to Invalidate.
func TestLookupSkipsForgottenContent(t *testing.T) {
	const contents = 300
	s := mustOpen(t, Options{FS: vfs.NewMem(), SegmentSize: 10 << 10})
	for n := range contents {
		mustPut(t, s, n, 200)
	}
	near := s.Lookup()
	for round := range 2 {
		for i := range contents {
			n := i * 7 % contents
			c, ok := near.Stat(testID(n))
			if want := round == 0 || n%5 != 0; ok != want || ok && c.Size != 200 {
				t.Fatalf("round %d, content %d: %v, %v", round, n, c, ok)
			}
		}
		if _, ok := near.Stat(testID(contents)); ok {
			t.Error("found content that was never stored")
		}
		for n := 0; n < contents && round == 0; n += 5 {
			if !forget(s, n) {
				t.Fatalf("content %d wasn't invalidated", n)
			}
		}
	}
}

// badSector is a file with an unreadable byte range.
type badSector struct {
	vfs.File
	from, to int64
}

func (f badSector) ReadAt(b []byte, off int64) (int, error) {
	if off >= f.to || off+int64(len(b)) <= f.from {
		return f.File.ReadAt(b, off)
	}
	n := 0
	if off < f.from {
		n, _ = f.File.ReadAt(b[:f.from-off], off)
	}
	return n, io.ErrUnexpectedEOF
}

type badDisk struct{ vfs.FS }

func (d badDisk) OpenReadWrite(name string, c vfs.DiskWriteCategory, o ...vfs.OpenOption) (vfs.File, error) {
	f, err := d.FS.OpenReadWrite(name, c, o...)
	return badSector{f, 8 << 10, 12 << 10}, err
}

// Recovery finds the content that follows an unreadable part of a segment. The
// rest may become readable later, so a sweep must not delete the segment.
func TestUnreadableSectorLosesNothing(t *testing.T) {
	contents, order := map[int]int{}, []int{}
	for n := range 20 {
		contents[n], order = 1000, append(order, n)
	}
	segment, _, seg, _ := newSegmentFile(t, false, contents, order)
	fs := vfs.NewMem()
	fs.MkdirAll("content", 0o700)
	writeFile(t, fs, segment, seg)
	s := mustOpen(t, Options{FS: badDisk{fs}})
	intact := 0
	for n := range 20 {
		if _, ok := s.Stat(testID(n)); ok {
			intact++
		}
	}
	if intact < 14 || intact == 20 {
		t.Errorf("found %d of 20 contents, want about 15", intact)
	}
	if _, err := s.Sweep(func(mail.Content) bool { return false }, func() error { return nil }); err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	s = mustOpen(t, Options{FS: fs})
	for n := range 20 {
		if _, ok := s.Stat(testID(n)); !ok {
			t.Errorf("content %d is missing after the disk became readable", n)
		}
	}
}

// unopenableFS is a file system that fails to open or stat files with the given prefix.
type unopenableFS struct {
	vfs.FS
	prefix string
	err    error // nil while the files are readable
}

func (f *unopenableFS) isBad(name string) bool {
	return f.err != nil && strings.HasPrefix(name, f.prefix)
}

func (f *unopenableFS) Open(name string, o ...vfs.OpenOption) (vfs.File, error) {
	if f.isBad(name) {
		return nil, f.err
	}
	return f.FS.Open(name, o...)
}

func (f *unopenableFS) OpenReadWrite(name string, c vfs.DiskWriteCategory, o ...vfs.OpenOption) (vfs.File, error) {
	if f.isBad(name) {
		return nil, f.err
	}
	return f.FS.OpenReadWrite(name, c, o...)
}

func (f *unopenableFS) Stat(name string) (vfs.FileInfo, error) {
	if f.isBad(name) {
		return nil, f.err
	}
	return f.FS.Stat(name)
}

func TestDiskErrorOnOpenIsCorruption(t *testing.T) {
	for _, tt := range []struct {
		name, suffix string
		want         error
	}{
		{name: "segment", suffix: segmentSuffix, want: ErrDamaged},
		{name: "index", suffix: indexSuffix, want: nil},
		{name: "both", want: ErrNotFound},
	} {
		for _, errno := range []error{syscall.EIO, platform.ErrBadInode, syscall.EBADMSG} {
			t.Run(tt.name+"/"+errno.Error(), func(t *testing.T) {
				fs := &unopenableFS{FS: vfs.NewMem()}
				s := newFilledStore(t, fs, 25)
				fs.prefix = strings.TrimSuffix(fileNames(t, fs, segmentSuffix)[0], segmentSuffix) + tt.suffix
				fs.err = errno

				if _, _, err := get(s, 3); !errors.Is(err, tt.want) {
					t.Errorf("get: %v, want %v", err, tt.want)
				}

				s.Close()
				s = mustOpen(t, Options{FS: fs})
				if _, _, err := get(s, 3); !errors.Is(err, tt.want) {
					t.Errorf("get after a restart: %v, want %v", err, tt.want)
				}
				if s.Stats().Corruptions == 0 {
					t.Error("no corruption was reported at startup")
				}

				// The error may have been temporary, so the content must still be on the disk.
				mustSweep(t, s, liveOnly(3))
				s.Close()
				fs.err = nil
				s = mustOpen(t, Options{FS: fs})
				defer s.Close()
				mustGet(t, s, 3, 1000)
			})
		}
	}
}
