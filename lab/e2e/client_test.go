//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/smtp"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

var errNotYet = errors.New("not yet")

// Messages from swaks and from Python's smtplib must be accepted and delivered.
func TestThirdPartyClients(t *testing.T) {
	t.Parallel()
	b := startBoundary(t, slowTakeover)
	for i, m := range b.Members {
		host, port, err := net.SplitHostPort(m.SMTP)
		if err != nil {
			t.Fatal(err)
		}
		out := runCommand(t, "swaks", "--server", host, "--port", port, "--from", "s@example.org", "--to", fmt.Sprintf("swaks%d@example.test", i),
			"--header", "Message-ID: <swaks@example.org>", "--body", "from swaks\n.\n..\n")
		if !strings.Contains(out, "250 2.0.0") || !strings.Contains(out, "queued as ") {
			t.Errorf("swaks: %s", out)
		}
		runCommand(t, "python3", "testdata/send.py", host, port, fmt.Sprintf("python%d@example.test", i))
	}
	for i := range b.Members {
		for _, who := range []string{"swaks", "python"} {
			text := b.awaitMessage(fmt.Sprintf("%s%d", who, i))
			if !strings.Contains(text, "from "+who) || !strings.Contains(text, "Received: from ") || !strings.HasPrefix(text, "Return-Path: <s@example.org>") {
				t.Errorf("message of %s:\n%s", who, text)
			}
		}
	}
	if out, err := exec.Command("swaks", "--server", b.Members[0].SMTP, "--from", "s@example.org", "--to", "someone@elsewhere.example").CombinedOutput(); err == nil {
		t.Errorf("mail for a foreign domain was accepted: %s", out)
	}
	b.checkSameState()
}

// awaitMessage waits for a mailbox to contain a single message, and returns it
// with LF line endings.
func (b *boundary) awaitMessage(mailbox string) string {
	b.t.Helper()
	var text string
	b.eventually("mail for "+mailbox+" arrives", func() error {
		files, err := b.findMail(mailbox)
		if err != nil || len(files) == 0 {
			return errors.Join(errNotYet, err)
		}
		if len(files) > 1 {
			b.t.Errorf("%d messages for %s", len(files), mailbox)
		}
		raw, err := os.ReadFile(files[0])
		text = strings.ReplaceAll(string(raw), "\r\n", "\n")
		return err
	})
	return text
}

// findMail returns the new message files for the local part name, in any
// domain, in copy a of DB1. An empty name matches all mailboxes. It doesn't
// follow symlinks between domains.
func (b *boundary) findMail(name string) (files []string, err error) {
	err = filepath.WalkDir(filepath.Join(b.mailDir(), "DB1", "a"), func(path string, d fs.DirEntry, err error) error {
		folder := filepath.Dir(path)
		if err == nil && d.Type().IsRegular() && filepath.Base(folder) == "new" && (name == "" || filepath.Base(filepath.Dir(folder)) == name) {
			files = append(files, path)
		}
		if errors.Is(err, fs.ErrNotExist) { // not created yet, or delivered just now
			return nil
		}
		return err
	})
	return files, err
}

func runCommand(t *testing.T, name string, args ...string) string {
	t.Helper()
	out, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", name, err, out)
	}
	return string(out)
}

// A member must relay a 150 MB message without buffering it in memory.
func TestLargeMessage(t *testing.T) {
	b := startBoundary(t, map[string]string{"message-size-max": "200MiB"})
	warm := b.newSender(1000, 6, 0)
	warm.Run(b.ctx)
	b.audit(warm.Ledger)
	before := b.memorySizes()
	const size = 150 << 20
	large := b.newSender(1, 1, 0)
	large.Size = func(int) int { return size * 76 / 78 } // the sender adds line endings
	large.Timeout = 2 * time.Minute
	peak := b.peakMemory(func() { large.Run(b.ctx); b.audit(large.Ledger) })
	for i, m := range b.Members {
		grown := peak[i] - before[i]
		t.Logf("%s: RSS is %d MB after 1,000 messages, with a peak of %d MB", m.Name, before[i]>>20, peak[i]>>20)
		if grown > 48<<20 {
			t.Errorf("%s grew by %d MB", m.Name, grown>>20)
		}
	}
	b.checkSameState()
}

// peakMemory runs f and returns each member's peak resident set size.
func (b *boundary) peakMemory(f func()) []int64 {
	done := make(chan struct{})
	go func() { defer close(done); f() }()
	peak := b.memorySizes()
	for {
		select {
		case <-done:
			return peak
		case <-time.After(20 * time.Millisecond):
			for i, n := range b.memorySizes() {
				peak[i] = max(peak[i], n)
			}
		}
	}
}

func (b *boundary) memorySizes() []int64 {
	var all []int64
	for _, m := range b.Members {
		var pages, size int64
		raw, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", m.PID()))
		if err != nil {
			b.t.Error(err)
		}
		fmt.Sscan(string(raw), &size, &pages)
		all = append(all, pages*int64(os.Getpagesize()))
	}
	return all
}

// The sender must get a bounce if the mailbox server rejects a recipient.
func TestBounce(t *testing.T) {
	t.Parallel()
	b := startBoundary(t, slowTakeover)
	b.cli("directory", "domain", "add", "nowhere.test", "--any-mailbox", "--database", "DB1")
	b.cli("database", "add", "DB2", "--copy", "a=lmtp://"+startRejectingServer(t))
	b.cli("directory", "domain", "set", "nowhere.test", "--database", "DB2")
	err := smtp.SendMail(b.Members[1].SMTP, nil, "sender@example.test", []string{"gone@nowhere.test"},
		[]byte("Subject: hello\r\nMessage-ID: <hello@example.test>\r\n\r\nbody\r\n"))
	if err != nil {
		t.Fatal(err)
	}
	text := b.awaitMessage("sender")
	for _, want := range []string{"multipart/report", "Final-Recipient: rfc822; gone@nowhere.test", "Action: failed", "Status: 5.1.1", "Return-Path: <>"} {
		if !strings.Contains(text, want) {
			t.Errorf("bounce is missing %q:\n%s", want, text)
		}
	}
}
