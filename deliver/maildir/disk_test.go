package maildir

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// volatileDisk simulates a power failure, in which anything that wasn't synced is lost.
type volatileDisk struct {
	t     *testing.T
	files map[uint64]string          // content of synced files by inode
	names map[uint64]map[string]bool // synced names by directory inode
	fail  string                     // base name of the directory whose sync should fail, or "file"
}

func newVolatileDisk(t *testing.T) *volatileDisk {
	return &volatileDisk{t: t, files: map[uint64]string{}, names: map[uint64]map[string]bool{}}
}

var errSync = errors.New("input/output error")

func (d *volatileDisk) SyncFile(f *os.File) error {
	if d.fail == "file" {
		return errSync
	}
	b, err := os.ReadFile(f.Name())
	if err != nil {
		d.t.Fatal(err)
	}
	d.files[inode(d.t, f.Name())] = string(b)
	return nil
}

func (d *volatileDisk) SyncDir(path string) error {
	if d.fail == filepath.Base(path) {
		return errSync
	}
	list, err := os.ReadDir(path)
	if err != nil {
		d.t.Fatal(err)
	}
	names := map[string]bool{}
	for _, e := range list {
		names[e.Name()] = true
	}
	d.names[inode(d.t, path)] = names
	return nil
}

// syncAll syncs all files and directories.
func (d *volatileDisk) syncAll(root string) error {
	return filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return errors.Join(err, d.SyncDir(path))
		}
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		return errors.Join(d.SyncFile(f), f.Close())
	})
}

func inode(t *testing.T, path string) uint64 {
	fi, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	return fi.Sys().(*syscall.Stat_t).Ino
}

// wantDurable checks that a file under root would survive a power failure.
func (d *volatileDisk) wantDurable(root, path string) {
	d.t.Helper()
	b, _ := os.ReadFile(path)
	if d.files[inode(d.t, path)] != string(b) {
		d.t.Errorf("the content of %s is not synced", path)
	}
	for ; path != root; path = filepath.Dir(path) {
		if !d.names[inode(d.t, filepath.Dir(path))][filepath.Base(path)] {
			d.t.Errorf("the directory entry for %s is not synced", path)
		}
	}
}

func TestDeliveredMessagesSurvivePowerFailure(t *testing.T) {
	for name, prepare := range map[string]func(dir string) error{
		"new mailbox":      func(string) error { return nil },
		"new copy":         os.Remove,
		"existing mailbox": func(dir string) error { return makeMaildir(filepath.Join(dir, "example.test", "alice"), "") },
		"old mailbox":      func(dir string) error { return makeMaildir(filepath.Join(dir, "alice"), alice) },
		"both": func(dir string) error {
			return errors.Join(makeMaildir(filepath.Join(dir, "alice"), alice), makeMaildir(filepath.Join(dir, "example.test", "alice"), alice))
		},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			s, d := New(Options{Dir: filepath.Join(root, "copy"), Host: "mx", Create: true}), newVolatileDisk(t)
			s.disk = d
			if err := errors.Join(os.Mkdir(s.dir, 0o700), prepare(s.dir), d.syncAll(root)); err != nil {
				t.Fatal(err)
			}
			for range 2 {
				deliverMessage(t, s, message(alice, hello))
				files, _ := filepath.Glob(filepath.Join(s.dir, "example.test", "alice", "new", "*"))
				if len(files) == 0 {
					t.Fatal("the message is not in new/")
				}
				for _, file := range files {
					d.wantDurable(root, file)
				}
			}
		})
	}
}

// A delivery must not report success if its sync fails, and the retry must not
// create a duplicate.
func TestFailedSyncFailsDelivery(t *testing.T) {
	for _, fail := range []string{"file", "new"} {
		t.Run(fail, func(t *testing.T) {
			root := t.TempDir()
			s, d := newStore(root), newVolatileDisk(t)
			s.disk = d
			mailbox := deliverMessage(t, s, message("bob@example.test", hello)).Dir
			d.fail = fail
			m := message("bob@example.test", hello)
			m.ID[14]++
			m.Header = nil
			for range 2 {
				if r, err := s.Deliver(m); !errors.Is(err, errSync) {
					t.Fatalf("got %+v, %v, want the disk error", r, err)
				}
				m.SkipDuplicate, m.Content = true, strings.NewReader(hello)
			}
			d.fail = ""
			deliverMessage(t, s, m)
			wantMessages(t, mailbox, 2)
			files, _ := filepath.Glob(filepath.Join(mailbox, "new", "*"))
			for _, file := range files {
				d.wantDurable(root, file)
			}
		})
	}
}
