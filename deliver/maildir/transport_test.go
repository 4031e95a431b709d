package maildir

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"mailraft/deliver"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

type readSeekNopCloser struct{ io.ReadSeeker }

func (readSeekNopCloser) Close() error { return nil }

func newAttempt(dir string, to ...string) *deliver.Attempt {
	a := &deliver.Attempt{
		ID: mail.NewID(1e12, 5, 0), ReversePath: "s@example.org", Accepted: 1e12, EnvelopeRecipients: to,
		Trace: mail.Trace{By: "m1.example.test"}, Header: []byte("X-Mailraft-Resubmit: 9\r\n"),
		Destination:    deliver.Destination{Addr: directory.Addr("maildir:" + dir)},
		Open:           func() (io.ReadSeekCloser, error) { return readSeekNopCloser{bytes.NewReader([]byte(hello))}, nil },
		BeginFinalStep: func() error { return nil },
	}
	for i, r := range to {
		a.Recipients = append(a.Recipients, deliver.Recipient{Index: i, Address: r})
	}
	return a
}

// newTransport returns a transport that's allowed to create dir.
func newTransport(dir string) *Transport {
	return &Transport{Host: "mx", Create: func(path string) bool { return path == dir }}
}

func wantCodes(t *testing.T, answers []deliver.RecipientResult, want ...int) {
	t.Helper()
	for i, a := range answers {
		if a.Reply.Code != want[i] {
			t.Errorf("recipient %d: code %d, want %d: %s", i, a.Reply.Code, want[i], a.Reply.String())
		}
	}
}

func TestTransportDeliversOnceToEachMailbox(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "new")
	answers := newTransport(dir).Deliver(context.Background(), newAttempt(dir, "alice@example.test", "bad@", "bob@example.test", "ALICE@example.test"))
	wantCodes(t, answers, 250, 553, 250, 250)
	folder := filepath.Join(dir, "example.test", "alice")
	if answers[0].Remote != folder {
		t.Errorf("delivered to %s", answers[0].Remote)
	}
	texts := newMessages(t, folder)
	if len(texts) != 1 {
		t.Fatalf("%d messages for alice", len(texts))
	}
	if !strings.Contains(texts[0], "Delivered-To: alice@example.test\r\nReceived: from unknown") {
		t.Errorf("no trace headers in %q", texts[0])
	}
	if !strings.HasSuffix(texts[0], "X-Mailraft-Resubmit: 9\r\n"+hello) {
		t.Errorf("the added header is not above the content: %q", texts[0])
	}
}

// Local parts that look like paths must not escape the copy's directory.
func TestTransportWritesOnlyInsideTheCopy(t *testing.T) {
	root := t.TempDir()
	dir := filepath.Join(root, "parent", "copy")
	to := []string{"..@example.test", ".@example.test", "/@example.test", "../x@example.test", "/etc/x@example.test", `"../../x"@example.test`, "..@..example.test"}
	attempt := newAttempt(dir, to...)
	if err := os.Mkdir(filepath.Dir(dir), 0o700); err != nil {
		t.Fatal(err)
	}
	wantCodes(t, newTransport(dir).Deliver(context.Background(), attempt), 250, 250, 250, 250, 250, 250, 553)
	for _, parent := range []string{root, filepath.Dir(dir)} {
		if list, err := os.ReadDir(parent); err != nil || len(list) != 1 {
			t.Errorf("%s has entries %v, %v", parent, list, err)
		}
	}
	for _, name := range []string{"%2e.", "%2e", "%2f", "%2e.%2fx", "%2fetc%2fx", "%2e.%2f..%2fx"} {
		if n := len(newMessages(t, filepath.Join(dir, "example.test", name))); n != 1 {
			t.Errorf("%s has %d messages", name, n)
		}
	}
}

func TestTransportDeliversOnceToBothFormsOfAnAddress(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "new")
	wantCodes(t, newTransport(dir).Deliver(context.Background(), newAttempt(dir, "a..b@example.test", `"a..b"@example.test`)), 250, 250)
	if n := len(newMessages(t, filepath.Join(dir, "example.test", "a..b"))); n != 1 {
		t.Errorf("%d messages", n)
	}
}

func TestTransportReportsDuplicates(t *testing.T) {
	dir := t.TempDir()
	tr := newTransport(dir)
	tr.Deliver(context.Background(), newAttempt(dir, "alice@example.test"))
	again := newAttempt(dir, "alice@example.test", "carol@example.test")
	again.ID, again.Origin = mail.NewID(2e12, 9, 0), again.ID
	for i := range again.Recipients {
		again.Recipients[i].MayBeDuplicate = true
	}
	answers := tr.Deliver(context.Background(), again)
	wantCodes(t, answers, 250, 250)
	if !answers[0].Duplicate {
		t.Error("the second message to alice wasn't treated as a duplicate")
	}
	if answers[1].Duplicate {
		t.Error("the first message to carol was treated as a duplicate")
	}
}

func TestTransportStoresADuplicateOnRequest(t *testing.T) {
	dir := t.TempDir()
	tr := newTransport(dir)
	a := newAttempt(dir, "alice@example.test")
	wantCodes(t, tr.Deliver(t.Context(), a), 250)

	a.AllowDuplicates, a.Recipients[0].MayBeDuplicate = true, true
	wantCodes(t, tr.Deliver(t.Context(), a), 250)
	if n := len(newMessages(t, filepath.Join(dir, "example.test", "alice"))); n != 2 {
		t.Errorf("the mailbox has %d messages, want 2", n)
	}
}

func TestTransportWithoutLease(t *testing.T) {
	dir := t.TempDir()
	a := newAttempt(dir, "alice@example.test")
	a.BeginFinalStep = func() error { return errors.New("lease lost") }
	wantCodes(t, newTransport(dir).Deliver(context.Background(), a), 0)
	if got := newMessages(t, filepath.Join(dir, "example.test", "alice")); len(got) != 0 {
		t.Errorf("delivered %q", got)
	}
}

func TestTransportWithCorruptContent(t *testing.T) {
	dir := t.TempDir()
	a := newAttempt(dir, "alice@example.test")
	a.Open = func() (io.ReadSeekCloser, error) { return nil, errors.New("damaged") }
	wantCodes(t, newTransport(dir).Deliver(context.Background(), a), 451)
}

func TestTransportWithMissingDirectory(t *testing.T) {
	dir := t.TempDir()
	answers := newTransport(dir).Deliver(context.Background(), newAttempt(filepath.Join(dir, "missing"), "alice@example.test"))
	wantCodes(t, answers, 451)
	if !answers[0].Down {
		t.Error("the copy wasn't reported as down")
	}
}

// A mailbox can have its own quota or file system.
func TestErrorInOneMailboxDoesNotMarkTheCopyDown(t *testing.T) {
	for _, errno := range []syscall.Errno{syscall.ENOSPC, syscall.EDQUOT, syscall.EROFS, syscall.EIO} {
		dir := t.TempDir()
		s := newStore(dir)
		s.disk = failingDisk{err: errno}
		a := newAttempt(dir)
		deliverOne := func() deliver.RecipientResult {
			return s.deliverTo(mail.Address{Local: "alice", Domain: "example.test"}, false, a, nil, strings.NewReader(hello))
		}
		if res := deliverOne(); res.Down || !res.Reply.Temporary() {
			t.Errorf("%v in one mailbox: got %+v", errno, res)
		}

		if err := os.Mkdir(filepath.Join(dir, ".mailraft-probe-"+s.host), 0o700); err != nil { // makes probes fail
			t.Fatal(err)
		}
		if res := deliverOne(); !res.Down {
			t.Errorf("%v in the whole copy: got %+v", errno, res)
		}
	}
}

type failingDisk struct {
	realDisk
	err error
}

func (d failingDisk) SyncFile(*os.File) error { return d.err }
