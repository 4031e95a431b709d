//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"mailraft/fsm"
	"mailraft/lab/build"
)

// All members are upgraded in turn under load. The new version constantly proposes entries that
// the old one does not know. The boundary must refuse them until all members are upgraded,
// because the old members would stop.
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
		m.Stop()
		m.Upgrade(next)
		b.startMember(m)
		b.awaitReady()
		b.makeLeader(m) // the new version must lead while others still run the old one
		if i == len(b.Members)-1 {
			break
		}
		time.Sleep(2 * time.Second) // of load and of proposals that must be refused
		if b.hasNextEntry("m1") {
			t.Errorf("after %d upgrades the log has an entry that some members do not know", i+1)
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

	m := b.Members[0]
	m.Stop()
	m.Upgrade(exe) // back
	if err := m.Start(); err != nil {
		t.Fatal(err)
	}
	b.eventually("the old version refuses the data of the new one", func() error {
		if m.Running() {
			return errors.New("still running")
		}
		return nil
	})
	if !strings.Contains(m.LastLogLine(), "too old for its boundary") {
		t.Errorf("unexpected last log line: %q", m.LastLogLine())
	}
}

// hasNextEntry reports whether a member has logged that an entry of the new version was applied.
func (b *boundary) hasNextEntry(name string) bool {
	b.t.Helper()
	text, err := os.ReadFile(filepath.Join(b.Dir, name, "mailraft.log"))
	if err != nil {
		b.t.Fatal(fmt.Errorf("read log: %w", err))
	}
	return strings.Contains(string(text), "an entry of the next format was applied")
}
