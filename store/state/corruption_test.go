package state

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
)

const corruptionTestRows = 3000

func corruptionTestRow(i int) (key, value string) {
	return fmt.Sprintf("r%06d", i), strings.Repeat(fmt.Sprint(i), 20)
}

// Write-ahead log corruption isn't tested here. It only rolls the tables back,
// and the Raft log has the missing changes.
func TestCorruptTableIsDetected(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	dir := t.TempDir()
	table := writeTable(t, dir)
	intact, err := os.ReadFile(table)
	if err != nil {
		t.Fatal(err)
	}
	if detectsCorruption(t, dir) {
		t.Fatal("an intact table was reported as corrupt")
	}
	missed := 0
	for at := 0; at < len(intact); at += len(intact) / 60 {
		b := slices.Clone(intact)
		b[at] ^= 16
		if err := os.WriteFile(table, b, 0o600); err != nil {
			t.Fatal(err)
		}
		if !detectsCorruption(t, dir) {
			missed++ // for example in unused table properties; the rows were correct
		}
	}
	if missed > 6 {
		t.Errorf("%d of 60 flipped bits weren't detected", missed)
	}
	if err := os.WriteFile(table, intact[:len(intact)/2], 0o600); err != nil {
		t.Fatal(err)
	}
	if !detectsCorruption(t, dir) {
		t.Error("a truncated table wasn't detected")
	}
}

// writeTable writes the test rows to a new directory and returns the path of a table
// file.
func writeTable(t *testing.T, dir string) string {
	d, err := Open(Options{FS: vfs.Default, Dir: dir, Fatal: func(err error) { t.Error(err) }, Logger: hclog.NewNullLogger()})
	if err != nil {
		t.Fatal(err)
	}
	for i := range corruptionTestRows {
		k, v := corruptionTestRow(i)
		setRows(d, k, v)
	}
	if err := errors.Join(pebbleDB(d).Flush(), d.Close()); err != nil {
		t.Fatal(err)
	}
	tables, err := filepath.Glob(filepath.Join(dir, "*.sst"))
	if err != nil {
		t.Fatal(err)
	}
	if len(tables) == 0 {
		t.Fatal("no table file was written")
	}
	return tables[0]
}

// detectsCorruption reads all rows and reports whether corruption was detected.
// It fails the test if any row is wrong.
func detectsCorruption(t *testing.T, dir string) (found bool) {
	t.Helper()
	fatal := func(err error) {
		if !errors.Is(err, ErrDamaged) {
			t.Errorf("got %v, want %v", err, ErrDamaged)
		}
		found = true
	}
	d, err := OpenReadOnly(Options{FS: vfs.Default, Dir: dir, Fatal: fatal, Logger: hclog.NewNullLogger()})
	if err != nil {
		fatal(err)
		return true
	}
	defer d.Close()
	v := d.View()
	defer v.Close()
	n := 0
	for k, value := range v.Scan([]byte("r"), []byte("s")) {
		if wantKey, want := corruptionTestRow(n); string(k) != wantKey || string(value) != want {
			t.Errorf("row %d is %s: %q", n, k, value)
		}
		n++
	}
	return found || n != corruptionTestRows
}

// Wherever the manifest is truncated or has a flipped bit, the tables must
// either contain every commit up to some point, or be rejected.
func TestCorruptManifestLeavesNoGap(t *testing.T) {
	const commits = 5
	options := Options{FS: vfs.NewCrashableMem(), Dir: "state", Fatal: func(err error) { t.Error(err) }, Logger: hclog.NewNullLogger()}
	intact := options.FS.(*vfs.MemFS)
	d, err := Open(options)
	if err != nil {
		t.Fatal(err)
	}
	for i := range commits {
		key := fmt.Sprint("r", i)
		if i == 3 { // this commit isn't in any write-ahead log
			row := func(yield func(k, v []byte) bool) { yield([]byte(key), []byte("x")) }
			err = errors.Join(err, d.Replace([]byte(key), []byte("s"), row, func() error { return nil }))
		} else {
			setRows(d, key, "x")
		}
		if i < 3 {
			err = errors.Join(err, pebbleDB(d).Flush())
		}
	}
	if err := errors.Join(err, d.Close()); err != nil {
		t.Fatal(err)
	}
	found, err := pebble.Peek("state", intact)
	if err != nil {
		t.Fatal(err)
	}
	f, _ := intact.Open(found.ManifestFilename)
	manifest, _ := io.ReadAll(f)
	refused := 0
	for at := 0; at < len(manifest); at += 7 {
		flipped := slices.Clone(manifest)
		flipped[at] ^= 1
		for _, damaged := range [][]byte{manifest[:at], flipped} {
			options.FS = intact.CrashClone(vfs.CrashCloneCfg{})
			f, _ := options.FS.Create(found.ManifestFilename, vfs.WriteCategoryUnspecified)
			_, _ = f.Write(slices.Clone(damaged))
			d, err := Open(options)
			if errors.Is(err, ErrDamaged) {
				refused++
				continue
			}
			if err != nil {
				t.Fatal(err)
			}
			v, n := d.View(), 0
			for key := range v.Scan([]byte("r"), []byte("s")) {
				if string(key) != fmt.Sprint("r", n) {
					t.Errorf("byte %d: row %d is %s", at, n, key)
				}
				n++
			}
			v.Close()
			_ = d.Close()
		}
	}
	if refused == 0 {
		t.Error("no corruption was detected")
	}
}
