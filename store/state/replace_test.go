package state

import (
	"errors"
	"fmt"
	"iter"
	"maps"
	"os"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// replaceRows replaces all replicated rows.
func replaceRows(d *DB, rows map[string]string, readError error) error {
	var sorted iter.Seq2[[]byte, []byte] = func(yield func(k, v []byte) bool) {
		for _, k := range slices.Sorted(maps.Keys(rows)) {
			if !yield([]byte(k), []byte(rows[k])) {
				return
			}
		}
	}
	return d.Replace([]byte("r"), []byte("s"), sorted, func() error { return readError })
}

func TestReplaceWithAReadErrorChangesNothing(t *testing.T) {
	d := mustOpen(t, vfs.NewMem())
	defer d.Close()
	setRows(d, "r1", "old", "r2", "old")
	errCut := errors.New("cut off")
	if err := replaceRows(d, map[string]string{"r9": "new"}, errCut); !errors.Is(err, errCut) {
		t.Errorf("got %v, want %v", err, errCut)
	}
	checkRows(t, d, map[string]string{"r1": "old", "r2": "old"})
}

func TestReplaceIsDurable(t *testing.T) {
	fs := vfs.NewCrashableMem()
	d := mustOpen(t, fs)
	defer d.Close()
	setRows(d, "l1", "own", "r1", "old", "r2", "old")
	d.Sync()
	rows := map[string]string{"r2": "new", "r5": "new"}
	if err := replaceRows(d, rows, nil); err != nil {
		t.Fatal(err)
	}
	checkRows(t, d, rows)
	crashed := mustOpen(t, fs.CrashClone(vfs.CrashCloneCfg{}))
	defer crashed.Close()
	checkRows(t, crashed, rows)
	v := crashed.View()
	defer v.Close()
	if got := readRows(v, "l", "m"); got["l1"] != "own" {
		t.Errorf("the local rows changed: %v", got)
	}
}

// If a view became empty during Replace, a sweep would conclude that all
// content is unused.
func TestReplaceDoesNotChangeOpenViews(t *testing.T) {
	for _, flushed := range []bool{false, true} {
		t.Run(fmt.Sprint("flushed ", flushed), func(t *testing.T) {
			d := mustOpen(t, vfs.NewMem())
			defer d.Close()
			old := map[string]string{}
			for i := range 100 {
				k := fmt.Sprintf("r%03d", i)
				old[k] = "old"
				setRows(d, k, "old")
			}
			if flushed {
				if err := pebbleDB(d).Flush(); err != nil {
					t.Fatal(err)
				}
			}
			v := d.View()
			defer v.Close()
			rows := map[string]string{"r000": "new", "r5": "new"}
			if err := replaceRows(d, rows, nil); err != nil {
				t.Fatal(err)
			}
			if got := readRows(v, "r", "s"); !maps.Equal(got, old) {
				t.Errorf("the view changed during Replace, and has %d rows", len(got))
			}
			if _, ok := v.Get([]byte("r042")); !ok {
				t.Error("a row of the view is missing")
			}
			checkRows(t, d, rows)
		})
	}
}

func TestOpenRemovesFilesOfACrashedReplace(t *testing.T) {
	fs := vfs.NewMem()
	d := mustOpen(t, fs)
	setRows(d, "r1", "old")
	unfinished := fs.PathJoin(d.dir, "install-000007.tmp")
	f, err := fs.Create(unfinished, vfs.WriteCategoryUnspecified)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(f.Close(), d.Close()); err != nil {
		t.Fatal(err)
	}
	d = mustOpen(t, fs)
	defer d.Close()
	if _, err := fs.Stat(unfinished); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the file still exists: %v", err)
	}
	checkRows(t, d, map[string]string{"r1": "old"})
}
