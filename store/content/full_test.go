package content

import (
	"errors"
	"math/rand/v2"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestCreateFailsBelowMinSpace(t *testing.T) {
	fs := vfs.NewMem()
	fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 1 << 20, TotalBytes: 1 << 30, UsedBytes: 1 << 29})
	s := mustOpen(t, Options{FS: fs, MinSpace: 1 << 20})
	mustPut(t, s, 1, 100)
	u := begin(s, newLedger(), 2, 5000)
	fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 1<<20 - 1, TotalBytes: 1 << 30, UsedBytes: 1 << 29})
	<-u.finish(newLedger())
	for range 2 {
		if _, err := s.Create(testID(3)); !errors.Is(err, ErrFull) {
			t.Errorf("create returned %v, want ErrFull", err)
		}
	}
	mustGet(t, s, 1, 100)
	if st := s.Stats(); st.Free != 1<<20-1 {
		t.Errorf("free %d", st.Free)
	}
}

// Fill the disk at many points in the script. Only unacknowledged content may
// be lost, and the store must accept new content once space is available again.
func TestFullDisk(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	for room := int64(0); room < 1500<<10; room += 17011 {
		mem := vfs.NewCrashableMem()
		fs := newFaultyFS(mem)
		l := newLedger()
		s := mustOpen(t, Options{FS: fs, SegmentSize: crashSegment})
		fs.setFreeSpace(room)
		script(s, l)
		l.begin(70, 8)
		if err := put(s, 70, 8); err != nil && !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("put on a full disk: %v", err)
		} else {
			l.ack(70, err)
		}
		compare(t, s, l)
		crashed := func() {
			rng := rand.New(rand.NewPCG(uint64(room), 1))
			for _, percent := range []int{0, 50, 100} {
				checkAfterCrash(t, mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: percent, RNG: rng}), l.clone())
			}
		}
		if room%4 == 0 {
			crashed()
		}
		fs.setFreeSpace(-1)
		storeOne(s, l, 71, 90<<10)
		storeOne(s, l, 72, 600<<10)
		if !l.acked[71] || !l.acked[72] {
			t.Errorf("content was rejected after space became available again")
		}
		compare(t, s, l)
		crashed()
		s.Close()
		if t.Failed() {
			t.Fatalf("with room for %d bytes", room)
		}
	}
}

func TestFullDiskFailsOnlyContentsThatDoNotFit(t *testing.T) {
	fs := newFaultyFS(vfs.NewMem())
	s := mustOpen(t, Options{FS: fs})
	mustPut(t, s, 0, 70<<10)
	fs.setFreeSpace(150 << 10)
	l := newLedger()
	var waits []<-chan struct{}
	for n := 1; n < 10; n++ {
		waits = append(waits, begin(s, l, n, 70<<10).finish(l))
	}
	waits = append(waits, begin(s, l, 10, 100).finish(l))
	for _, c := range waits {
		<-c
	}
	if len(l.acked) < 2 || len(l.acked) > 3 {
		t.Errorf("%d contents were acknowledged, want 2 of 70 KiB and perhaps the small one", len(l.acked))
	}
	compare(t, s, l)
}

// Some file systems don't report a full disk until the data is synced.
func TestSweepDiscardsACopyThatCannotBeSynced(t *testing.T) {
	fs := newFaultyFS(vfs.NewMem())
	s := newFilledStore(t, fs, 15)
	want := len(fileNames(t, fs, segmentSuffix))
	c := newCopier(s)
	if err := c.copyContent(testID(1)); err != nil {
		t.Fatal(err)
	}

	fs.before = func(op string) error {
		if op == "sync" {
			return syscall.ENOSPC
		}
		return nil
	}
	if err := c.seal(); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("seal returned %v, want ENOSPC", err)
	}
	fs.before = func(string) error { return nil }

	if left := fileNames(t, fs, segmentSuffix); len(left) != want {
		t.Errorf("got segments %v, want %d", left, want)
	}
	mustGet(t, s, 1, 1000)
}

// An empty segment that is recovered while the disk is full is left without an
// index file.
func TestSweepDeletesAnEmptySegmentWithoutAnIndex(t *testing.T) {
	fs := newFaultyFS(vfs.NewMem())
	s := mustOpen(t, Options{FS: fs})
	empty, err := s.createSegment(testID(1))
	if err != nil {
		t.Fatal(err)
	}
	empty.f.Close()
	mustPut(t, s, 2, 1000)
	s.Close()

	fs.setFreeSpace(0)
	mustSweep(t, mustOpen(t, Options{FS: fs}), liveOnly())
	if left := fileNames(t, fs, segmentSuffix); len(left) > 0 {
		t.Errorf("segments %v remain after the sweep", left)
	}
}

func TestSweepDeletesTheOtherSegmentsIfOneCannotBeRemoved(t *testing.T) {
	fs := newFaultyFS(vfs.NewMem())
	s := mustOpen(t, Options{FS: fs})
	for n := range 3 {
		mustPut(t, s, n, 1000)
		s.RollAndWait()
	}
	failure := error(syscall.EIO)
	fs.before = func(string) (err error) {
		err, failure = failure, nil
		return err
	}
	if _, err := s.Sweep(liveOnly(), noFlush); !errors.Is(err, syscall.EIO) {
		t.Errorf("the sweep returned %v, want EIO", err)
	}
	if left := fileNames(t, fs, segmentSuffix); len(left) != 1 {
		t.Errorf("segments %v remain after the sweep, want only the first", left)
	}
}
