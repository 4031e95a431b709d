//go:build e2e

package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/member/recovery"
)

// runMailraft runs a command on this host, and returns its output and exit code.
func (b *boundary) runMailraft(args ...string) (stdout, stderr string, code int) {
	b.t.Helper()
	var out, errs strings.Builder
	cmd := exec.CommandContext(b.ctx, exe, args...)
	cmd.Stdout, cmd.Stderr = &out, &errs
	if err := cmd.Run(); err != nil && cmd.ProcessState == nil {
		b.t.Fatal(err)
	}
	return out.String(), errs.String(), cmd.ProcessState.ExitCode()
}

// awaitCaughtUp waits until m has all the log entries and content committed so far.
func (b *boundary) awaitCaughtUp(m *loopback.Member) {
	b.t.Helper()
	lead, err := b.Status(b.ctx, b.leader())
	if err != nil {
		b.t.Fatal(err)
	}
	b.eventually(m.Name+" has all entries and content", func() error {
		s, err := b.Status(b.ctx, m)
		if err == nil && (s.Member.AppliedIndex < lead.Member.CommitIndex || s.Member.Refill.Missing > 0) {
			err = fmt.Errorf("applied %d of %d, content of %d messages missing",
				s.Member.AppliedIndex, lead.Member.CommitIndex, s.Member.Refill.Missing)
		}
		for _, x := range s.Members {
			if err == nil && x.ID == s.Member.ID && (x.Progress == nil || x.Progress.CompleteIndex < lead.Member.AppliedIndex) {
				err = errors.New("content is not confirmed as complete")
			}
		}
		return err
	})
}

// Two of three members lose their disks. The third is recovered on its own and
// must deliver all the messages it had, after which the others rejoin. A member
// started from an old data directory must no longer go into service.
func TestRecover(t *testing.T) {
	t.Parallel()
	b := startBoundary(t, nil)
	b.cli("queue", "suspend", "--all")
	s := b.newSender(120, 6, 0)
	s.Run(b.ctx)
	m := b.Members[2]
	b.awaitCaughtUp(m)
	for _, x := range b.Members {
		b.kill(x)
	}
	recover := []string{"boundary", "recover", "--config", m.Config}
	out, errs, code := b.runMailraft(append(recover, "--dry-run", "-o", "json")...)
	var r recovery.Recovery
	if err := json.Unmarshal([]byte(out), &r); err != nil || code != 0 {
		t.Fatalf("dry run: %d, %v\n%s%s", code, err, out, errs)
	}
	if r.Active != 120 || len(r.MissingContent) != 0 || len(r.Lost) != 2 || r.Lost[0].Active+r.Lost[1].Active == 0 || r.LastIndex < r.AppliedIndex || r.CertainIndex == 0 {
		t.Errorf("unexpected result of the dry run: %s", out)
	}
	if out, errs, code := b.runMailraft(append(recover, "--confirm", "another")...); code != 77 || !strings.Contains(errs, "--confirm dev (the cluster name)") {
		t.Errorf("without confirmation: %d\n%s%s", code, out, errs)
	}
	began := time.Now()
	if out, errs, code := b.runMailraft(append(recover, "--confirm", "dev", "--reason", "fire")...); code != 0 || !strings.Contains(out, "content missing locally   0 messages") {
		t.Fatalf("recover: %d\n%s%s", code, out, errs)
	}
	if out, errs, code := b.runMailraft(append(recover, "--confirm", "dev")...); code != 0 || !strings.Contains(out, "has already been recovered") {
		t.Errorf("recover again: %d\n%s%s", code, out, errs)
	}
	b.startMember(m)
	b.eventually("the recovered member is the leader", func() error {
		_, err := b.Leader(b.ctx)
		return err
	})
	t.Logf("the recovered member became the leader after %s", time.Since(began).Round(time.Millisecond))
	b.startMember(b.Members[0])
	b.eventually("the old member waits for an operator", func() error {
		out, err := b.CLIOn(b.ctx, b.Members[0], "status")
		if !strings.Contains(out, "recovered on m3 without this member") {
			return fmt.Errorf("%v: %s", err, out)
		}
		return nil
	})
	b.Members[0].Stop()
	b.cli("queue", "resume", "--all")
	b.audit(s.Ledger)
	if out, err := b.CLI(b.ctx, "status"); err == nil || !strings.Contains(out, "UNPROTECTED: one voter") {
		t.Errorf("status of a cluster with one voter: %v\n%s", err, out)
	}
	for _, x := range b.Members[:2] {
		if err := b.Replace(b.ctx, x); err != nil {
			t.Fatal(err)
		}
		b.eventually(x.Name+" accepts mail", func() error { return x.Ready(b.ctx) })
	}
	b.awaitVoters("m1", "m2", "m3")
	b.awaitReady()
	t.Logf("three voters again after %s", time.Since(began).Round(time.Millisecond))
	if out := b.cli("boundary", "former"); strings.Count(out, "lost") != 2 || strings.Count(out, "fire") != 2 {
		t.Errorf("former members: %s", out)
	}
	s = b.newSender(30, 3, 0)
	s.Run(b.ctx)
	b.audit(s.Ledger)
	b.checkSameState()
}

// The only intact content of some messages is on a dead member. Removing that
// member must require explicit confirmation, and the messages must stay queued.
func TestRemoveDeadMember(t *testing.T) {
	t.Parallel()
	b := startBoundary(t, nil)
	b.cli("queue", "suspend", "--all")
	dead, hurt, away := b.Members[0], b.Members[1], b.Members[2]
	b.kill(away)
	s := b.newSender(20, 4, 0)
	s.Targets = s.Targets[:2]
	s.Run(b.ctx)
	b.kill(dead)
	b.kill(hurt)
	if err := os.RemoveAll(filepath.Join(hurt.Dir, "content")); err != nil {
		t.Fatal(err)
	}
	b.startMember(hurt)
	b.startMember(away)
	b.eventually("the removal needs confirmation", func() error {
		out, err := b.CLI(b.ctx, "boundary", "remove", dead.Name, "--dead")
		if err == nil {
			t.Fatalf("removed without confirmation: %s", out)
		}
		if !strings.Contains(err.Error(), "content of 20 messages") || !strings.Contains(err.Error(), "--confirm m1") {
			return err // it may keep delivering until its last lease expires
		}
		return nil
	})
	b.cli("boundary", "remove", dead.Name, "--dead", "--confirm", dead.Name)
	b.eventually("the cluster has two voters", func() error {
		st, err := b.Status(b.ctx, away)
		if err == nil && (st.Boundary.Voters != 2 || st.Queue.Waiting != 20) {
			err = fmt.Errorf("%d voters, %d messages waiting for content", st.Boundary.Voters, st.Queue.Waiting)
		}
		return err
	})
	b.cli("queue", "resume", "--all")
	b.dropMember(dead)
	s = b.newSender(10, 2, 0)
	s.Run(b.ctx)
	b.audit(s.Ledger)
	if out := b.cli("message", "list", "--state", "waiting-for-content", "-o", "id"); len(strings.Fields(out)) != 20 {
		t.Errorf("waiting: %s", out)
	}
	b.checkSameState()
}
