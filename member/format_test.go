package member

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

var rewrite = flag.Bool("rewrite", false, "create the data directory of the newest format anew")

// Every version must be able to open the data directories of all older versions, and
// deliver the mail in them. There is one directory for each format. Each belongs to
// the only member of a boundary, and contains a delivered message and a queued one.
func TestOldDataDirectories(t *testing.T) {
	const dir = "../testdata/boundaries"
	if *rewrite {
		makeDataDirectory(t, filepath.Join(dir, fmt.Sprintf("format-%d.tar.gz", fsm.Format)))
	}
	files, err := filepath.Glob(filepath.Join(dir, "format-*.tar.gz"))
	if err != nil || len(files) < fsm.Format {
		t.Fatalf("%d data directories for %d formats; create the newest one with -rewrite (%v)", len(files), fsm.Format, err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".tar.gz"), func(t *testing.T) {
			h := emptyTestBoundary(t)
			i := h.configure()
			unpack(t, file, h.configs[i].Dir)
			h.start(i)
			h.until("it leads", func() bool { return h.members[i].node.Lease().Valid() })
			// The database copy of that time no longer exists. So another copy is activated,
			// which must receive both messages.
			h.propose(command.KindDatabase, command.DatabaseChange{Op: "copy-add", Name: "DB1", Copies: []tables.Copy{{Name: "b", Addr: "maildir:" + h.mail()}}})
			h.propose(command.KindActivate, command.Activate{Database: "DB1", Copy: "b", From: "a", Activation: 1, Reason: "long gone"})
			h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1"})
			h.until("both messages arrive", func() bool { return h.arrived("a message that was delivered") && h.arrived("a message that waits") })
			h.finished()
		})
	}
}

// arrived reports whether a text is in one of the delivered messages.
func (h *testBoundary) arrived(text string) (found bool) {
	h.t.Helper()
	err := filepath.WalkDir(h.mail(), func(path string, d fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) || err == nil && !d.Type().IsRegular() {
			return nil
		}
		b, err := os.ReadFile(path)
		found = found || bytes.Contains(b, []byte(text))
		if errors.Is(err, fs.ErrNotExist) { // moved from tmp to new
			err = nil
		}
		return err
	})
	if err != nil {
		h.t.Fatal(err)
	}
	return found
}

func makeDataDirectory(t *testing.T, file string) {
	t.Helper()
	h := newTestBoundary(t, 1)
	h.propose(command.KindConfigure, command.Configure{Set: map[string]string{"reject-message-on-shadow-failure": "false"}})
	put := func(text string) {
		u, err := h.members[0].queue.Begin(h.ctx, mail.Client{})
		if err == nil {
			_, err = io.WriteString(u, "Subject: old\r\n\r\n"+text+"\r\n")
		}
		if err == nil {
			_, err = u.Commit(h.ctx, mail.Submission{Envelope: mail.Envelope{Recipients: []string{"u1@example.test"}}})
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	put("a message that was delivered")
	h.until("it is delivered", func() bool { return h.arrived("a message that was delivered") })
	h.finished()
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1", Suspend: true})
	put("a message that waits")
	h.stop(0)
	pack(t, h.configs[0].Dir, file)
}

// pack writes the files in dir to an archive, except sockets and locks.
func pack(t *testing.T, dir, file string) {
	t.Helper()
	var b bytes.Buffer
	z := gzip.NewWriter(&b)
	w := tar.NewWriter(z)
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() || d.Name() == "LOCK" {
			return err
		}
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		name, err := filepath.Rel(dir, path)
		if err != nil {
			return err
		}
		err = w.WriteHeader(&tar.Header{Name: filepath.ToSlash(name), Mode: 0o600, Size: int64(len(text))})
		if err != nil {
			return err
		}
		_, err = w.Write(text)
		return err
	})
	if err = errors.Join(err, w.Close(), z.Close(), os.MkdirAll(filepath.Dir(file), 0o755)); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, b.Bytes(), 0o644); err != nil {
		t.Fatal(err)
	}
}

func unpack(t *testing.T, file, dir string) {
	t.Helper()
	f, err := os.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	z, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	for r := tar.NewReader(z); ; {
		head, err := r.Next()
		if errors.Is(err, io.EOF) {
			return
		}
		if err != nil {
			t.Fatal(err)
		}
		path := filepath.Join(dir, filepath.FromSlash(head.Name))
		text, err := io.ReadAll(r)
		if err = errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, text, 0o600)); err != nil {
			t.Fatal(err)
		}
	}
}
