package raftlog

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/hashicorp/raft"
)

// newMostlyFree creates a log file that consists mostly of free pages, and
// returns its entries.
func newMostlyFree(t *testing.T, path string) map[uint64]string {
	t.Helper()
	s := open(t, path)
	for i := uint64(1); i <= 100; i++ {
		if err := s.StoreLog(&raft.Log{Index: i, Term: 3, Data: make([]byte, 300_000)}); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.SetUint64(keyVoteTerm, 7); err != nil {
		t.Fatal(err)
	}
	if err := s.Set(keyVoteCand, []byte("m2")); err != nil {
		t.Fatal(err)
	}
	if err := s.DeleteRange(1, 90); err != nil {
		t.Fatal(err)
	}
	all := readAll(t, s)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	return all
}

func TestStartReleasesFreePages(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for _, c := range []struct {
		name    string
		prepare func(copied string) error
		maxSize int64
	}{
		{"nothing in the way", func(string) error { return nil }, 8 << 20},
		{"part of a copy is left by a crash", func(copied string) error { return os.WriteFile(copied, make([]byte, 5000), 0o600) }, 8 << 20},
		{"the copy cannot be written", func(copied string) error { return os.MkdirAll(filepath.Join(copied, "in the way"), 0o700) }, 64 << 20},
	} {
		t.Run(c.name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "raft.db")
			want := newMostlyFree(t, path)
			if err := c.prepare(path + ".new"); err != nil {
				t.Fatal(err)
			}
			s := open(t, path)
			defer s.Close()
			if n := s.FileSize(); n > c.maxSize {
				t.Errorf("file is too large: %d bytes for 10 entries of 300 KB", n)
			}
			if got := readAll(t, s); len(want) != 10 || !maps.Equal(got, want) {
				t.Errorf("%d entries, want %d", len(got), len(want))
			}
			term, err := s.GetUint64(keyVoteTerm)
			if err != nil || term != 7 {
				t.Errorf("vote in term %d: %v", term, err)
			}
			candidate, err := s.Get(keyVoteCand)
			if err != nil || string(candidate) != "m2" {
				t.Errorf("vote for %q: %v", candidate, err)
			}
		})
	}
}

// If the directory can't be synced, a power failure could restore the old file
// and lose the entries written to the new one.
func TestReplacedLogIsNotUsedUntilTheDirectoryIsSynced(t *testing.T) {
	path := filepath.Join(t.TempDir(), "raft.db")
	newMostlyFree(t, path)
	fs := errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileSync && op.Path == filepath.Dir(path) {
			return syscall.EIO
		}
		return nil
	}))
	s, err := Open(Options{Path: path, FS: fs})
	if !errors.Is(err, syscall.EIO) {
		t.Errorf("Open returned %v, want EIO", err)
	}
	if err == nil {
		s.Close()
	}
}
