package member

import (
	"archive/tar"
	"bytes"
	"cmp"
	"compress/gzip"
	"errors"
	"flag"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/member/datadir"
)

var freeze = flag.String("freeze", "", "`FILE` that gets the data directory of this version; see \"make freeze\"")

// These strings appear in the sample data directories. They can't be changed
// once a release contains them.
const (
	deliveredText  = "a message that was delivered"
	waitingText    = "a message that waits"
	rejectedSender = "rejected@example.org" // only appears in the tracking records
)

// sampleApplication sent the messages in the directories of format 2 and later.
var sampleApplication = directory.Application{Name: "shop", Senders: []string{"@example.org"}, Rate: "60/1h"}

// Every version must be able to open each release's data directory, deliver the
// mail in it and search its tracking records. Each directory comes from a
// single-member cluster.
func TestOldDataDirectories(t *testing.T) {
	t.Parallel()
	released, err := filepath.Glob("../testdata/releases/*/data.tar.gz")
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range released {
		t.Run(filepath.Base(filepath.Dir(file)), func(t *testing.T) { useDataDirectory(t, file) })
	}
	t.Run("this version", func(t *testing.T) {
		if testing.Short() {
			t.Skip("skipping in short mode: reruns the test with a new data directory")
		}

		file := cmp.Or(*freeze, filepath.Join(t.TempDir(), "data.tar.gz"))
		if _, err := os.Stat(file); err == nil {
			t.Fatalf("%s already exists; a release's data directory must never be replaced", file)
		}
		t.Run("write", func(t *testing.T) { // waits for the inner test, which is parallel like every test that starts a cluster
			t.Run("member", func(t *testing.T) { makeDataDirectory(t, file) })
		})
		useDataDirectory(t, file)
	})
}

func useDataDirectory(t *testing.T, file string) {
	h := emptyTestBoundary(t)
	i := h.configure()
	unpack(t, file, h.configs[i].Dir)
	var report strings.Builder
	if problems, err := datadir.Verify(h.configs[i].Dir, &report); problems > 0 || err != nil {
		t.Fatalf("Verify failed: %v\n%s", err, &report)
	}
	h.start(i)
	h.until("it leads", func() bool { return h.members[i].node.Lease().Valid() })
	v := h.members[i].fsm.View()
	if b, _ := v.Boundary(); b.Format >= 2 {
		if got, _ := v.Application(sampleApplication.Name); !reflect.DeepEqual(got, sampleApplication) {
			t.Errorf("the application is %+v, want %+v", got, sampleApplication)
		}
	}
	v.Close()

	// The original database copy no longer exists, so activate another, which must
	// receive both messages.
	copyB := tables.Copy{Name: "b", Addr: directory.Addr("maildir:" + h.mail())}
	h.propose(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB1", Copies: []tables.Copy{copyB}})
	h.propose(command.KindActivate, command.Activate{Database: "DB1", Copy: "b", From: "a", Activation: 1, Reason: "long gone"})
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1"})
	h.until("both messages arrive", func() bool { return h.arrived(deliveredText) && h.arrived(waitingText) })
	h.awaitFinished()
	if !h.isRejectionTracked() {
		t.Error("rejected message's tracking record wasn't found")
	}
}

// isRejectionTracked reports whether a search finds the sample data directory's
// rejected message.
func (h *testBoundary) isRejectionTracked() bool {
	h.t.Helper()
	found, err := h.members[0].tracker.SearchLocal(h.ctx, api.Filter{Sender: rejectedSender, Limit: 10})
	if err != nil {
		h.t.Fatal(err)
	}
	return len(found.Items) == 1
}

// arrived reports whether any delivered message contains text.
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
	h.propose(command.KindConfigure, command.Configure{Set: map[string]string{
		"reject-message-on-shadow-failure": "false",
		"tracking-hold-time":               "3650d", // later versions will read these records for years
	}})
	h.propose(command.KindDirectory, command.Directory{Applications: []directory.Application{sampleApplication}})
	put := func(text string) {
		u, err := h.members[0].queue.Begin(h.ctx, mail.Client{})
		if err == nil {
			_, err = io.WriteString(u, "Subject: old\r\n\r\n"+text+"\r\n")
		}
		if err == nil {
			_, err = u.Commit(h.ctx, mail.Submission{
				Envelope: mail.Envelope{Recipients: []string{"u1@example.test"}},
				Trace:    mail.Trace{Application: sampleApplication.Name},
			})
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	put(deliveredText)
	h.until("it is delivered", func() bool { return h.arrived(deliveredText) })
	h.awaitFinished()
	if err := h.members[0].stores.State.Compact(h.ctx); err != nil { // so that the state has table files, not just a write-ahead log
		t.Fatal(err)
	}
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1", Suspend: true})
	put(waitingText)
	rejected := mail.Envelope{ReversePath: rejectedSender, Recipients: []string{"unknown@example.test"}}
	h.members[0].recordRejection(mail.Trace{Address: "192.0.2.1"}, rejected, "550 5.1.1 no such user")
	if err := h.members[0].tracker.Follow(h.ctx); err != nil {
		t.Fatal(err)
	}
	h.until("the rejection is recorded", h.isRejectionTracked)
	h.stop(0)
	pack(t, h.configs[0].Dir, file)
}

// pack archives the files in dir, skipping sockets and lock files.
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
