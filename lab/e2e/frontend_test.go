//go:build e2e

package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/ledger"
	"mailraft/lab/internal/postfix"
)

// Three kinds of clients send through the frontend while each member in turn is
// killed, frozen or drained. Every message acknowledged with a 250 must be
// delivered, and clients must never see a 5xx.
func TestFrontEnd(t *testing.T) {
	t.Parallel()
	b := startWithOptions(t, loopback.Options{Frontend: true})
	own := b.newSender(0, 6, 20*time.Millisecond)
	own.Targets = []string{b.Frontend.SMTP}
	by := startRelay(t, b, b.Frontend.SMTP)
	postfix := b.newSender(0, 2, 50*time.Millisecond)
	postfix.Targets = []string{by.Addr}
	source := newSource(b, b.Frontend.SMTP)
	stops := []func(){b.sendInBackground(own), b.sendInBackground(postfix), source.stop}
	b.disturbMembers()
	for _, stop := range stops {
		stop()
	}
	for _, l := range []*ledger.Ledger{own.Ledger, postfix.Ledger} {
		if refusals := l.Rejections(); len(refusals) > 0 {
			t.Errorf("a client got a permanent error: %q", refusals[0])
		}
		b.audit(l)
	}
	if log := by.Log(); bytes.Contains([]byte(log), []byte("status=bounced")) {
		t.Errorf("Postfix got a permanent error:\n%s", log)
	}
	source.audit()
	b.checkSameState()
}

// Only the first member's filter is down.
func TestFrontendAvoidsMemberWithDeadFilter(t *testing.T) {
	t.Parallel()
	addrs := []string{freePort(t), startScriptedFilter(t, nil).addr}
	b := startWithOptions(t, loopback.Options{Frontend: true, EditConfig: func(i int, text string) string {
		return text + fmt.Sprintf("\n[[smtp.milter]]\nname = \"spam\"\naddress = \"inet:%s\"\n", addrs[min(i, 1)])
	}})
	b.eventually("the first member isn't ready", func() error {
		if err := b.Members[0].Ready(b.ctx); err == nil || !strings.Contains(err.Error(), "mail filter spam is not responding") {
			return errors.Join(errNotYet, err)
		}
		return nil
	})
	for range 20 {
		if got := send(b.Frontend.SMTP, "ann@sender.example", "Subject: x\r\n\r\n", "a@example.test"); got != "" {
			t.Fatal(got)
		}
	}
}

// disturbMembers kills the first member, freezes the second for a while, and
// drains the third.
func (b *boundary) disturbMembers() {
	b.t.Helper()
	killed, frozen, drained := b.Members[0], b.Members[1], b.Members[2]
	time.Sleep(time.Second)
	b.kill(killed)
	time.Sleep(2 * time.Second)
	b.startMember(killed)
	b.awaitReady()
	for _, sig := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGCONT} {
		if err := frozen.Signal(sig); err != nil {
			b.t.Fatal(err)
		}
		if sig == syscall.SIGSTOP {
			time.Sleep(7 * time.Second) // long enough for the frontend to avoid it
		}
	}
	b.awaitReady()
	b.cli("boundary", "drain", drained.Name)
	b.awaitDrained(drained)
	b.cli("boundary", "undrain", drained.Name)
	time.Sleep(2 * time.Second)
	b.awaitReady()
}

// source runs Postfix's smtp-source in a loop. smtp-source prints the replies
// and doesn't retry rejected messages.
type source struct {
	b      *boundary
	cancel context.CancelFunc
	done   chan struct{}
	output bytes.Buffer // complete once done is closed
}

func newSource(b *boundary, to string) *source {
	ctx, cancel := context.WithCancel(b.ctx)
	s := &source{b: b, cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(s.done)
		for ctx.Err() == nil {
			cmd := exec.Command("smtp-source", "-v", "-A", "-s", "4", "-m", "40", "-l", "3000", "-f", "source@far.test", "-t", "source@example.test", to)
			cmd.Stderr = &s.output
			_ = cmd.Run() // it fails when a connection fails
			time.Sleep(200 * time.Millisecond)
		}
	}()
	return s
}

func (s *source) stop() { s.cancel(); <-s.done }

var (
	queuedAs   = regexp.MustCompile(`<<< 250 2\.0\.0 Ok: queued as (\w+)`)
	receivedAs = regexp.MustCompile(`(?s)^.{0,1000}?\sid (\w+)`)
	permanent  = regexp.MustCompile(`<<< 5\d\d.*`)
)

// audit waits until the mailbox contains a message for every 250 that
// smtp-source received.
func (s *source) audit() {
	s.b.t.Helper()
	if refusal := permanent.Find(s.output.Bytes()); refusal != nil {
		s.b.t.Errorf("smtp-source got a permanent error: %q", refusal)
	}
	acked := queuedAs.FindAllSubmatch(s.output.Bytes(), -1)
	if len(acked) == 0 {
		s.b.t.Error("smtp-source never got a 250")
	}
	s.b.eventually("all of smtp-source's mail arrives", func() error {
		there, err := readQueueIDs(filepath.Join(s.b.mailDir(), "DB1", "a", "source"))
		lost := 0
		for _, id := range acked {
			if !there[string(id[1])] {
				lost++
			}
		}
		if lost > 0 {
			err = fmt.Errorf("%d of %d are missing", lost, len(acked))
		}
		return err
	})
}

// readQueueIDs returns the queue IDs of the messages in a mailbox.
func readQueueIDs(dir string) (map[string]bool, error) {
	ids := map[string]bool{}
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || filepath.Base(filepath.Dir(path)) != "new" {
			return err
		}
		text, err := os.ReadFile(path)
		if m := receivedAs.FindSubmatch(text); m != nil {
			ids[string(m[1])] = true
		}
		if errors.Is(err, fs.ErrNotExist) {
			err = nil
		}
		return err
	})
	return ids, err
}

// startRelay runs a Postfix that relays all mail to an SMTP server and retries quickly.
func startRelay(t *testing.T, b *boundary, to string) *postfix.Postfix {
	t.Helper()
	host, port, err := net.SplitHostPort(to)
	if err != nil {
		t.Fatal(err)
	}
	p, err := postfix.Start(b.ctx, postfix.Options{Dir: t.TempDir(), Main: retryingMain + fmt.Sprintf("relayhost = [%s]:%s\n", host, port), Services: "smtp unix - - n - - smtp\n"})
	if errors.Is(err, postfix.ErrUnavailable) {
		t.Skip(err)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		p.Stop()
		if t.Failed() {
			t.Logf("Postfix:\n%s", p.Log())
		}
	})
	return p
}

// retryingMain makes Postfix retry after a few seconds. The backoff must be
// longer than the queue run interval. Otherwise Postfix can pick up a message
// in the same second it was deferred, find it locked, and leave it stuck until
// the next restart.
const retryingMain = `mydestination =
mynetworks = 127.0.0.0/8
smtpd_recipient_restrictions = permit_mynetworks, reject
queue_run_delay = 1s
minimal_backoff_time = 3s
maximal_backoff_time = 4s
`
