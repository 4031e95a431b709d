package state

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
)

func mustOpen(t *testing.T, fs vfs.FS) *DB {
	t.Helper()
	d, err := Open(Options{FS: fs, Dir: "state", Fatal: func(err error) { panic(err) }, Logger: hclog.NewNullLogger()})
	if err != nil {
		t.Fatal(err)
	}
	return d
}

func readRows(r Reader, lower, upper string) map[string]string {
	m := map[string]string{}
	for k, v := range r.Scan([]byte(lower), []byte(upper)) {
		m[string(k)] = string(v)
	}
	return m
}

// checkRows fails the test unless the replicated rows match want.
func checkRows(t *testing.T, d *DB, want map[string]string) {
	t.Helper()
	v := d.View()
	defer v.Close()
	if got := readRows(v, "r", "s"); !maps.Equal(got, want) {
		t.Errorf("got rows %v, want %v", got, want)
	}
}

// setRows commits rows given as alternating keys and values.
func setRows(d *DB, keysAndValues ...string) {
	b := d.NewBatch()
	for i := 0; i < len(keysAndValues); i += 2 {
		b.Set([]byte(keysAndValues[i]), []byte(keysAndValues[i+1]))
	}
	b.Commit()
}

func TestGetAll(t *testing.T) {
	d := mustOpen(t, vfs.NewMem())
	defer d.Close()
	setRows(d, "r1", "a", "r2", "b", "r22", "c", "r4", "d")
	b := d.NewBatch()
	defer b.Discard()
	b.Set([]byte("r3"), []byte("e"))
	b.Delete([]byte("r4"))
	v := d.View()
	defer v.Close()
	keys := [][]byte{[]byte("r0"), []byte("r2"), []byte("r21"), []byte("r3"), []byte("r4"), []byte("r5")}
	for _, c := range []struct {
		name string
		r    Reader
		want map[int]string
	}{
		{"view", v, map[int]string{1: "b", 4: "d"}},
		{"batch", b, map[int]string{1: "b", 3: "e"}},
	} {
		got := map[int]string{}
		for i, value := range c.r.GetAll(keys) {
			got[i] = string(value)
		}
		if !maps.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}

func TestBatchReadsItsOwnChanges(t *testing.T) {
	d := mustOpen(t, vfs.NewMem())
	defer d.Close()
	setRows(d, "r1", "a", "r2", "b")
	b := d.NewBatch()
	defer b.Discard()
	b.Set([]byte("r3"), []byte("c"))
	b.Delete([]byte("r1"))
	if got, want := readRows(b, "r", "s"), (map[string]string{"r2": "b", "r3": "c"}); !maps.Equal(got, want) {
		t.Errorf("the batch has %v, want %v", got, want)
	}
}

func TestViewDoesNotShowLaterCommits(t *testing.T) {
	d := mustOpen(t, vfs.NewMem())
	defer d.Close()
	setRows(d, "r1", "a")
	v := d.View()
	defer v.Close()
	setRows(d, "r1", "b", "r2", "b")
	if got, want := readRows(v, "r", "s"), (map[string]string{"r1": "a"}); !maps.Equal(got, want) {
		t.Errorf("the view has %v, want %v", got, want)
	}
	if _, ok := v.Get([]byte("r2")); ok {
		t.Error("Get returned a row written after the view was opened")
	}
}

// After a crash, the tables must contain every commit up to some point,
// including at least the last synced one.
func TestCrashLosesOnlyTheLastCommits(t *testing.T) {
	for _, unsynced := range []int{0, 50, 100} { // percentage of unsynced data that survives
		fs := vfs.NewCrashableMem()
		d := mustOpen(t, fs)
		for i := range 50 {
			setRows(d, fmt.Sprintf("r%03d", i), "x", "rlast", fmt.Sprint(i))
			if i == 20 {
				d.Sync()
			}
		}
		crashed := fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: unsynced, RNG: rand.New(rand.NewPCG(1, uint64(unsynced)))})
		d.Close()
		d = mustOpen(t, crashed)
		defer d.Close()
		v := d.View()
		defer v.Close()
		got := readRows(v, "r", "s")
		var last int
		fmt.Sscan(got["rlast"], &last)
		if last < 20 {
			t.Errorf("%d %% survive: the last commit is %d, but 20 was synced", unsynced, last)
		}
		if want := last + 2; len(got) != want {
			t.Errorf("%d %% survive: there are %d rows after commit %d, want %d", unsynced, len(got), last, want)
		}
	}
}

func TestCompactReleasesTheSpaceOfDeletedRows(t *testing.T) {
	d := mustOpen(t, vfs.NewMem())
	defer d.Close()
	value := make([]byte, 1000)
	rng := rand.New(rand.NewPCG(1, 2))
	for i := range value {
		value[i] = byte(rng.Uint32())
	}
	const pieceSize = 1 << 17
	compact := func() (liveSize int64) {
		t.Helper()
		if err := d.compactInChunks(t.Context(), pieceSize); err != nil {
			t.Fatal(err)
		}
		return d.LiveSize()
	}

	b := d.NewBatch()
	for i := range 2000 {
		k := fmt.Appendf(nil, "r%05d", i)
		b.Set(k, append(value, k...))
	}
	b.Commit()
	if n := compact(); n < 10_000 {
		t.Errorf("2000 rows have %d bytes", n)
	}
	ends, err := d.chunkBoundaries(pieceSize)
	if err != nil {
		t.Fatal(err)
	}
	if len(ends) == 0 {
		t.Error("the database wasn't split into chunks for compaction")
	}

	b = d.NewBatch()
	for i := range 2000 {
		if i != 1000 {
			b.Delete(fmt.Appendf(nil, "r%05d", i))
		}
	}
	b.Commit()
	if n := compact(); n >= 10_000 {
		t.Errorf("one row has %d bytes", n)
	}
	checkRows(t, d, map[string]string{"r01000": string(value) + "r01000"})
}

func TestCompactLeavesNoWriteAheadLogWithDeletedRows(t *testing.T) {
	dir := t.TempDir()
	d, err := Open(Options{FS: vfs.Default, Dir: dir, Fatal: func(err error) { panic(err) }, Logger: hclog.NewNullLogger()})
	if err != nil {
		t.Fatal(err)
	}
	setRows(d, "r1", "private subject")
	b := d.NewBatch()
	b.Delete([]byte("r1"))
	b.Commit()
	if err := errors.Join(d.Compact(t.Context()), d.Close()); err != nil {
		t.Fatal(err)
	}
	paths, _ := filepath.Glob(filepath.Join(dir, "*"))
	for _, path := range paths {
		if text, err := os.ReadFile(path); err != nil || strings.Contains(string(text), "private subject") {
			t.Errorf("%s still contains the deleted row, or can't be read: %v", path, err)
		}
	}
}
