//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/fsm"
	"mailraft/lab/internal/build"
	"mailraft/lab/internal/memberlog"
)

// The members are upgraded one at a time under load. The new version keeps
// proposing log entries that the old one doesn't understand. These would stop
// old members, so the cluster must reject them until an operator finishes the
// upgrade. Until then, a member can be downgraded.
func TestRollingUpgrade(t *testing.T) {
	t.Parallel()
	next := filepath.Join(t.TempDir(), "mailraft")
	if err := build.Mailraft(next, build.NextRelease...); err != nil {
		t.Fatal(err)
	}
	b := startBoundary(t, nil)
	s := b.newSender(0, 6, 20*time.Millisecond)
	stop := b.sendInBackground(s)
	for i, m := range b.Members {
		b.restartWith(m, next)
		b.makeLeader(m) // the new version must lead while others still run the old one
		if i == len(b.Members)-1 {
			break
		}
		time.Sleep(2 * time.Second) // run under load, with proposals that must be rejected
		if b.hasNextEntry("m1") {
			t.Errorf("after %d upgrades, the log has an entry that some members don't understand", i+1)
		}
		b.eventually(fmt.Sprintf("%d members are shown with the new format", i+1), func() error {
			formats := map[uint64]int{}
			for _, m := range b.members() {
				if m.Progress != nil {
					formats[m.Progress.Format]++
				}
			}
			if formats[fsm.Format+1] != i+1 || formats[fsm.Format] != 2-i {
				return fmt.Errorf("%v", formats)
			}
			return nil
		})
	}
	b.awaitUpgradeHint(true)
	b.restartWith(b.Members[1], exe)
	b.awaitUpgradeHint(false)
	if out, err := b.CLI(t.Context(), "boundary", "finish-upgrade"); err == nil {
		t.Errorf("the upgrade finished while a member was running the old version: %s", out)
	}
	b.restartWith(b.Members[1], next)
	b.awaitUpgradeHint(true)
	if b.hasNextEntry("m1") {
		t.Error("the new format was used before the upgrade finished")
	}

	b.Members[2].Stop()
	if out, err := b.CLI(t.Context(), "boundary", "finish-upgrade"); err == nil {
		t.Errorf("the upgrade finished while a member was down: %s", out)
	}
	b.restartWith(b.Members[2], next)
	b.finishUpgrade()
	b.eventually("entries of the new version are accepted", func() error {
		if !b.hasNextEntry("m1") || !b.hasNextEntry("m3") {
			return errors.New("not yet")
		}
		return nil
	})
	time.Sleep(time.Second)
	stop()
	b.audit(s.Ledger)
	b.checkSameState()

	b.checkRefusesToStart(b.Members[0], exe)
}

// A member running an old version drops a field it doesn't know. After it's
// upgraded, the cluster must detect the divergence automatically while mail is
// flowing, and the fix suggested by "status" must resolve it.
func TestDivergedMemberIsDetectedAndReplaced(t *testing.T) {
	t.Parallel()
	old := filepath.Join(t.TempDir(), "mailraft")
	if err := build.Mailraft(old, build.WithoutDelimiters...); err != nil {
		t.Fatal(err)
	}
	b := startBoundary(t, nil)
	s := b.newSender(0, 2, 100*time.Millisecond)
	stop := b.sendInBackground(s)

	m2 := b.Members[1]
	b.restartWith(m2, old)
	b.cli("directory", "domain", "add", "new.test", "--database", "DB1", "--delimiters", "+-")
	b.eventually("the old member has applied the change", func() error {
		_, err := b.CLIOn(b.ctx, m2, "directory", "domain", "list", "new.test")
		return err
	})
	b.restartWith(m2, exe)
	b.awaitAdvice(b.Members[0], "The state on m2 differs from m1, m3", "kill PID")
	if out, err := b.CLI(b.ctx, "check"); err == nil {
		t.Errorf("check did not fail: %s", out)
	}

	m2.Stop()
	if err := b.Replace(b.ctx, m2); err != nil {
		t.Fatal(err)
	}
	b.awaitVoters("m1", "m2", "m3")
	b.checkSameState()
	b.eventually("check is OK", func() error {
		_, err := b.CLI(b.ctx, "check")
		return err
	})
	stop()
	b.audit(s.Ledger)
}

// restartWith restarts a member with another binary, and waits until all
// members accept mail.
func (b *boundary) restartWith(m *loopback.Member, exe string) {
	b.t.Helper()
	m.Stop()
	m.Exe = exe
	b.startMember(m)
	b.awaitReady()
}

// checkRefusesToStart stops m, and checks that the binary old won't use its data.
func (b *boundary) checkRefusesToStart(m *loopback.Member, old string) {
	b.t.Helper()
	m.Stop()
	m.Exe = old
	b.startMember(m)
	b.eventually("the old version refuses the data of the new one", func() error {
		if m.Running() {
			return errors.New("still running")
		}
		return nil
	})
	if !strings.Contains(memberlog.LastLine(m), "too old for the cluster") {
		b.t.Errorf("unexpected last log line: %q", memberlog.LastLine(m))
	}
	if out, err := exec.Command(old, "disk", "check", "--dir", m.Dir).CombinedOutput(); !strings.Contains(string(out), "too old") {
		b.t.Errorf("checking the new version's data with the old version: %v\n%s", err, out)
	}
}

// awaitUpgradeHint waits until "status" suggests the command to finish an
// upgrade or, if want is false, no longer does.
func (b *boundary) awaitUpgradeHint(want bool) {
	b.t.Helper()
	b.eventually(fmt.Sprintf("status offers to finish the upgrade: %t", want), func() error {
		out, _ := b.CLI(b.t.Context(), "status") // the exit code is not 0 while a member catches up
		if out == "" || strings.Contains(out, "mailraft boundary finish-upgrade") != want {
			return errors.New(out)
		}
		return nil
	})
}

// finishUpgrade asks for the switch to the new format, retrying until all members answer.
func (b *boundary) finishUpgrade() {
	b.t.Helper()
	b.eventually("the upgrade is finished when all members answer", func() error {
		_, err := b.CLI(b.ctx, "boundary", "finish-upgrade")
		return err
	})
}

// hasNextEntry reports whether a member has logged applying an entry in the new
// version's format.
func (b *boundary) hasNextEntry(name string) bool {
	b.t.Helper()
	text, err := os.ReadFile(filepath.Join(b.Dir, name, "mailraft.log"))
	if err != nil {
		b.t.Fatal(fmt.Errorf("read log: %w", err))
	}
	return strings.Contains(string(text), "an entry of the next format was applied")
}
