//go:build e2e

package e2e

import (
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/mail"
)

// salvageList holds the fields the test needs from the output of "mailraft salvage".
type salvageList struct {
	Boundary string
	Sent     int
	Messages []struct{ As mail.ID }
}

// salvage runs "mailraft salvage" on a data directory.
func (b *boundary) salvage(dir string, args ...string) (l salvageList, code int) {
	b.t.Helper()
	out, errs, code := b.runMailraft(append([]string{"salvage", dir, "--socket", b.leader().Socket, "-o", "json"}, args...)...)
	if err := json.Unmarshal([]byte(out), &l); err != nil {
		b.t.Fatalf("salvage %s: %d, %v\n%s%s", dir, code, err, out, errs)
	}
	return l, code
}

// The third member is recovered on its own, even though the other two had
// accepted 40 more messages. Their old data directories are then salvaged,
// including repeated and interrupted runs. Each message must arrive exactly
// once, including those the recovered cluster already had.
func TestSalvage(t *testing.T) {
	t.Parallel()
	b := startBoundary(t, nil)
	b.cli("queue", "suspend", "--all")
	common := b.newSender(15, 3, 0)
	common.Run(b.ctx)
	m := b.Members[2]
	b.awaitCaughtUp(m)
	b.kill(m)
	later := b.newSender(40, 4, 0)
	later.Targets = later.Targets[:2]
	later.Run(b.ctx)
	var old []string
	for _, x := range b.Members[:2] {
		b.kill(x)
		old = append(old, copyStores(t, x, "state", "raft", "content"))
	}
	out, errs, code := b.runMailraft("salvage", old[0], "--socket", m.Socket)
	if code != 69 || !strings.Contains(out, "55 messages") || !strings.Contains(errs, "no member was able to check") {
		t.Errorf("without a running member: %d\n%s%s", code, out, errs)
	}
	recoverFromThird(b)

	if l, code := b.salvage(old[0]); code != 77 || len(l.Messages) != 40 || l.Sent != 0 {
		t.Errorf("without confirmation: code %d, %+v", code, l)
	}
	b.killSalvage(old[0], 15)
	first, code := b.salvage(old[0], "--confirm", "dev")
	if code != 0 || first.Sent == 0 || first.Sent == 40 || first.Sent != len(first.Messages) {
		t.Errorf("after a kill: code %d, %+v", code, first)
	}
	for _, dir := range []string{old[1], old[0]} {
		if l, code := b.salvage(dir, "--confirm", "dev"); code != 0 || len(l.Messages) != 0 {
			t.Errorf("%s again: code %d, %+v", dir, code, l)
		}
	}
	b.cli("queue", "resume", "--all")
	for _, l := range []*struct{ duplicates int }{{b.audit(common.Ledger).Duplicates}, {b.audit(later.Ledger).Duplicates}} {
		if l.duplicates != 0 {
			t.Errorf("%d duplicates", l.duplicates)
		}
	}
}

// killSalvage starts a salvage and kills it once it has added the given number
// of messages to the queue.
func (b *boundary) killSalvage(dir string, after int) {
	b.t.Helper()
	active := func() int {
		s, err := b.Status(b.ctx, b.leader())
		if err != nil {
			b.t.Fatal(err)
		}
		return s.Queue.Messages
	}
	before := active()
	cmd := exec.CommandContext(b.ctx, exe, "salvage", dir, "--socket", b.leader().Socket, "--confirm", "dev")
	if err := cmd.Start(); err != nil {
		b.t.Fatal(err)
	}
	for active() < before+after && b.ctx.Err() == nil {
	}
	_ = cmd.Process.Signal(syscall.SIGKILL)
	_ = cmd.Wait()
}

// copyStores copies the named subdirectories of m's data directory to a new one.
func copyStores(t *testing.T, m *loopback.Member, parts ...string) string {
	dir := t.TempDir()
	for _, name := range parts {
		if err := os.CopyFS(filepath.Join(dir, name), os.DirFS(filepath.Join(m.Dir, name))); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// strandMail queues five messages that m3 never sees, and then stops m2.
func strandMail(b *boundary) {
	b.cli("queue", "suspend", "--all")
	b.awaitCaughtUp(b.Members[2])
	b.kill(b.Members[2])
	s := b.newSender(5, 1, 0)
	s.Targets = s.Targets[:2]
	s.Run(b.ctx)
	b.kill(b.Members[1])
}

// recoverFromThird rebuilds the cluster from m3.
func recoverFromThird(b *boundary) {
	m := b.Members[2]
	if out, errs, code := b.runMailraft("boundary", "recover", "--config", m.Config, "--confirm", "dev"); code != 0 {
		b.t.Fatalf("recover: %d\n%s%s", code, out, errs)
	}
	b.startMember(m)
	b.eventually("the recovered member is the leader", func() error { _, err := b.Leader(b.ctx); return err })
	if err := b.Replace(b.ctx, b.Members[0]); err != nil {
		b.t.Fatal(err)
	}
	b.awaitVoters("m1", "m3")
	b.eventually("mail is accepted", func() error { return errors.Join(b.Members[0].Ready(b.ctx), m.Ready(b.ctx)) })
}

// Salvaging the newest directory first must prevent duplicates from an older
// one, even if the newest has nothing left to send.
func TestSalvageRecordsEmptyDirectory(t *testing.T) {
	t.Parallel()
	b := startBoundary(t, nil)
	strandMail(b)
	older := copyStores(t, b.Members[1], "state", "raft", "content")
	b.startMember(b.Members[1])
	b.eventually("delivery resumes", func() error { _, err := b.CLI(b.ctx, "queue", "resume", "--all"); return err })
	b.eventually("the queue is empty", func() error {
		out, err := b.CLI(b.ctx, "message", "list", "-o", "id")
		if out != "" {
			return errors.New(out)
		}
		return err
	})
	b.kill(b.Members[0])
	b.kill(b.Members[1])
	newest := copyStores(t, b.Members[0], "state", "raft", "content")
	recoverFromThird(b)

	if l, code := b.salvage(newest, "--confirm", "dev"); code != 0 || len(l.Messages) != 0 {
		t.Fatalf("setup: newest directory: code %d, %+v", code, l)
	}
	if l, _ := b.salvage(older, "--confirm", "dev"); l.Sent != 0 {
		t.Errorf("%d delivered messages were resent", l.Sent)
	}
}

// Salvage must not report success if it couldn't send the listed messages.
func TestSalvageFailsIfMailIsLeft(t *testing.T) {
	t.Parallel()
	b := startBoundary(t, nil)
	strandMail(b)
	b.kill(b.Members[0])
	dir := copyStores(t, b.Members[0], "state", "raft") // the content disk is lost
	recoverFromThird(b)

	if l, code := b.salvage(dir, "--confirm", "dev"); code == 0 {
		t.Errorf("exit code 0 after sending %d of %d messages", l.Sent, len(l.Messages))
	}
}
