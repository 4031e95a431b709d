package maildir

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/iotest"
	"time"

	"mailraft/internal/mail"
)

func newStore(dir string) *Store { return New(Options{Dir: dir, Host: "mx.example.test"}) }

var firstID = mail.NewID(mail.At(time.Now()), 7, 0)

func message(to, content string) Message {
	a, err := mail.ParseAddress(to)
	if err != nil {
		panic(err)
	}
	return Message{Mailbox: a, ID: firstID, ReversePath: "s@example.org", Header: mail.Stamp{ID: firstID}.Field(), Content: strings.NewReader(content)}
}

// repeated is like message, but marks the delivery as a possible repeat.
func repeated(to, content string) Message {
	m := message(to, content)
	m.SkipDuplicate = true
	return m
}

// newMessages returns the messages in a mailbox's new/ directory.
func newMessages(t *testing.T, dir string) []string {
	t.Helper()
	names, err := os.ReadDir(filepath.Join(dir, "new"))
	if err != nil {
		t.Fatal(err)
	}
	var texts []string
	for _, n := range names {
		b, err := os.ReadFile(filepath.Join(dir, "new", n.Name()))
		if err != nil {
			t.Fatal(err)
		}
		texts = append(texts, string(b))
	}
	if left, _ := os.ReadDir(filepath.Join(dir, "tmp")); len(left) > 0 {
		t.Errorf("files in tmp/: %v", left)
	}
	return texts
}

const (
	alice = "alice@example.test"
	hello = "Message-ID: <1@example.org>\r\nSubject: hello\r\n\r\nhello\r\n"
)

func deliverMessage(t *testing.T, s *Store, m Message) Receipt {
	t.Helper()
	r, err := s.Deliver(m)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func wantMessages(t *testing.T, dir string, want int) {
	t.Helper()
	if got := newMessages(t, dir); len(got) != want {
		t.Errorf("%d messages in %s/new, want %d", len(got), dir, want)
	}
}

func TestDeliveredMessage(t *testing.T) {
	dir := t.TempDir()
	m := message("Alice@Example.TEST", hello)
	r := deliverMessage(t, newStore(dir), m)
	if r.Dir != filepath.Join(dir, "example.test", "alice") {
		t.Errorf("delivered to %s", r.Dir)
	}
	wantMessages(t, r.Dir, 1)
	want := "Return-Path: <s@example.org>\r\nDelivered-To: Alice@Example.TEST\r\n" + string(m.Header) + hello
	if got := newMessages(t, r.Dir)[0]; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

func TestIdenticalMessagesAreNotDuplicates(t *testing.T) {
	s := newStore(t.TempDir())
	for n := range 3 {
		m := repeated(alice, hello)
		m.ID = mail.NewID(firstID.Time(), uint64(10+n), 0)
		m.Header = nil
		if r := deliverMessage(t, s, m); r.Duplicate {
			t.Errorf("message %d was treated as a duplicate", n)
		}
	}
	wantMessages(t, filepath.Join(s.dir, mailboxPath(message(alice, "").Mailbox)), 3)
}

// Mail readers move and rename messages, and users or disk errors can remove them.
func TestRepeatedDeliveryRestoresOnlyMissingMessages(t *testing.T) {
	for name, c := range map[string]struct {
		to          string // where the message was moved to; empty if it was removed
		isDuplicate bool
	}{
		"unread":                       {"new/NAME", true},
		"read":                         {"cur/NAME:2,S", true},
		"in a folder":                  {".Work.2026/cur/NAME:2,RS", true},
		"in a folder of other servers": {"Work/cur/NAME:2,RS", true},
		"with a new name":              {".Work/cur/99999999999.M1P2.store,S=5:2,S", true},
		"with an old name":             {".Work/cur/1000000000.M1P2.store,S=5:2,S", false},
		"outside the folders":          {"backup/NAME", false},
		"removed":                      {"", false},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStore(t.TempDir())
			r := deliverMessage(t, s, message(alice, hello))
			files, _ := filepath.Glob(filepath.Join(r.Dir, "new", "*"))
			if len(files) != 1 {
				t.Fatalf("messages: %q", files)
			}
			to := filepath.Join(r.Dir, strings.ReplaceAll(c.to, "NAME", filepath.Base(files[0])))
			if c.to == "" {
				to = filepath.Join(t.TempDir(), "removed")
			}
			if err := errors.Join(os.MkdirAll(filepath.Dir(to), 0o700), os.Rename(files[0], to)); err != nil {
				t.Fatal(err)
			}
			if r := deliverMessage(t, s, repeated(alice, hello)); r.Duplicate != c.isDuplicate {
				t.Errorf("duplicate: %t, want %t", r.Duplicate, c.isDuplicate)
			}
			if !deliverMessage(t, s, repeated(alice, hello)).Duplicate {
				t.Error("the message was delivered again")
			}
		})
	}
}

// Mailing lists, forwarded messages and bounces can quote another message's
// stamp. Here a mail reader has renamed the files, so the queue ID only appears
// in their content.
func TestQuotedQueueIDIsNotDuplicate(t *testing.T) {
	quoted := string(message(alice, "").Header)
	later := mail.NewID(firstID.Time(), 8, 0).String()
	for name, c := range map[string]struct {
		stored      string
		isDuplicate bool
	}{
		"the message":          {quoted + hello, true},
		"with LF":              {strings.ReplaceAll(quoted+hello, "\r\n", "\n"), true},
		"from a mailing list":  {strings.ReplaceAll(quoted, firstID.String(), later) + "Received: from list\r\n\tby z with SMTP id 4X;\r\n" + quoted + hello, false},
		"forged Received":      {"Received: from list by z with SMTP id " + firstID.String() + ";\r\n" + hello, false},
		"bounce":               {strings.ReplaceAll(quoted, firstID.String(), later) + "\r\n" + quoted + hello, false},
		"bounce without trace": {"Subject: bounce\r\n\r\n" + quoted + hello, false},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStore(t.TempDir())
			dir := deliverMessage(t, s, message(alice, hello)).Dir
			files, _ := filepath.Glob(filepath.Join(dir, "new", "*"))
			text := "Return-Path: <s@example.org>\r\nDelivered-To: " + alice + "\r\n" + c.stored
			if err := errors.Join(os.Remove(files[0]), os.WriteFile(filepath.Join(dir, "cur", "99999999999.M1P2.store:2,S"), []byte(text), 0o600)); err != nil {
				t.Fatal(err)
			}
			if got := deliverMessage(t, s, repeated(alice, hello)).Duplicate; got != c.isDuplicate {
				t.Errorf("duplicate: %t, want %t", got, c.isDuplicate)
			}
		})
	}
}

func TestDuplicateInLinkedMaildir(t *testing.T) {
	s, disk := newStore(t.TempDir()), t.TempDir()
	if err := errors.Join(makeMaildir(disk, alice), os.Mkdir(filepath.Join(s.dir, "example.test"), 0o700),
		os.Symlink(disk, filepath.Join(s.dir, "example.test", "alice"))); err != nil {
		t.Fatal(err)
	}
	deliverMessage(t, s, message(alice, hello))
	if !deliverMessage(t, s, repeated(alice, hello)).Duplicate {
		t.Error("the message was delivered twice")
	}
}

func TestMessageForAnotherMailboxIsNotDuplicate(t *testing.T) {
	s := newStore(t.TempDir())
	for _, to := range []string{alice, "bob@example.test", "alice@example.org"} {
		if deliverMessage(t, s, repeated(to, hello)).Duplicate {
			t.Errorf("the message for %s was treated as a duplicate", to)
		}
	}
}

func TestVetoedMessageIsNotVisible(t *testing.T) {
	dir := t.TempDir()
	m := message(alice, hello)
	denied := errors.New("lease lost")
	m.BeforePublish = func() error { return denied }
	if _, err := newStore(dir).Deliver(m); !errors.Is(err, denied) {
		t.Errorf("error %v, want %v", err, denied)
	}
	wantMessages(t, filepath.Join(dir, "example.test", "alice"), 0)
}

func TestMissingDirectoryIsDown(t *testing.T) {
	s := newStore(filepath.Join(t.TempDir(), "missing"))
	_, err := s.Deliver(message(alice, hello))
	r, down := s.Reply(err)
	if !down {
		t.Error("the copy wasn't reported as down")
	}
	if r.Code != 451 || !strings.Contains(r.Text, s.dir) {
		t.Errorf("reply %s", r.String())
	}
}

func TestReplies(t *testing.T) {
	s := newStore(t.TempDir())
	for _, c := range []struct {
		err  error
		code int
		down bool
	}{
		{&os.PathError{Op: "write", Path: s.dir, Err: syscall.ENOSPC}, 452, true},
		{&os.PathError{Op: "open", Path: s.dir, Err: syscall.EACCES}, 451, false},
		{&os.PathError{Op: "open", Path: s.dir, Err: syscall.EIO}, 451, true},
		{errors.New("unexpected"), 451, false},
	} {
		r, down := s.Reply(fmt.Errorf("deliver: %w", c.err))
		if r.Code != c.code {
			t.Errorf("%v: code %d, want %d", c.err, r.Code, c.code)
		}
		if down != c.down {
			t.Errorf("%v: down %t, want %t", c.err, down, c.down)
		}
		if !strings.Contains(r.Text, s.dir) {
			t.Errorf("%v: no directory in %q", c.err, r.Text)
		}
	}
}

// Two goroutines and another process deliver the same messages to a mailbox.
func TestConcurrentDeliveries(t *testing.T) {
	const messages = 50
	deliverAll := func(dir string) {
		s := newStore(dir)
		for n := range messages {
			m := repeated(alice, hello)
			m.ID, m.Header = mail.NewID(1e12, uint64(n), 0), nil
			if _, err := s.Deliver(m); err != nil {
				t.Error(err)
			}
		}
	}
	if dir := os.Getenv("MAILDIR_TEST_DIR"); dir != "" { // this is the other process
		deliverAll(dir)
		return
	}
	dir := t.TempDir()
	other := exec.Command(os.Args[0], "-test.run=^TestConcurrentDeliveries$")
	other.Env = append(os.Environ(), "MAILDIR_TEST_DIR="+dir)
	if err := other.Start(); err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	for range 2 {
		wg.Go(func() { deliverAll(dir) })
	}
	wg.Wait()
	if err := other.Wait(); err != nil {
		t.Fatal(err)
	}
	wantMessages(t, filepath.Join(dir, "example.test", "alice"), messages)
}

// Otherwise, every attempt on a full disk would leave another partial file behind.
func TestFailedWriteLeavesNoFile(t *testing.T) {
	m := message(alice, hello)
	m.Content = io.MultiReader(m.Content, iotest.ErrReader(syscall.EIO))
	r, err := newStore(t.TempDir()).Deliver(m)
	if !errors.Is(err, syscall.EIO) {
		t.Fatalf("error %v, want EIO", err)
	}
	if texts := newMessages(t, r.Dir); len(texts) > 0 { // it also checks tmp/
		t.Errorf("messages in new/: %q", texts)
	}
}
