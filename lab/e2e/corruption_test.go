//go:build e2e

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"mailraft/cmd/mailraft/loopback"
)

// flipBits flips one bit at each of the given positions in a file.
func (b *boundary) flipBits(path string, at func(size int) []int) {
	b.t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		b.t.Fatal(err)
	}
	for _, i := range at(len(data)) {
		data[i] ^= 1
	}
	if err := os.WriteFile(path, data, 0o600); err != nil {
		b.t.Fatal(err)
	}
}

// verify runs "mailraft disk check" on a stopped member.
func (b *boundary) verify(m *loopback.Member) (text string, ok bool) {
	b.t.Helper()
	out, err := exec.Command(b.Exe, "disk", "check", "--dir", m.Dir).CombinedOutput()
	return string(out), err == nil
}

// TestDamagedDisk corrupts message content on one member. "mailraft disk check"
// must report it, and the member must repair it from its peers. The test then
// corrupts the log twice. The member must recover the first time. The second
// time, it must refuse to start and suggest a fix, while the others keep
// running.
func TestDamagedDisk(t *testing.T) {
	t.Parallel()
	b := startBoundary(t, nil)
	s := b.newSender(0, 4, 20*time.Millisecond)
	stop := b.sendInBackground(s)
	m := b.Members[2]
	time.Sleep(4 * time.Second) // run under load
	m.Stop()
	if text, ok := b.verify(m); !ok {
		t.Fatalf("disk check of an intact directory:\n%s", text)
	}
	segments, err := filepath.Glob(filepath.Join(m.Dir, "content", "*.seg"))
	if err != nil || len(segments) == 0 {
		t.Fatal(segments, err)
	}
	b.flipBits(segments[0], func(n int) []int { return []int{n / 5, n / 2, n - n/7} })
	if err := os.Remove(strings.TrimSuffix(segments[0], ".seg") + ".idx"); err != nil {
		t.Fatal(err)
	}
	if text, ok := b.verify(m); ok || !strings.Contains(text, "DAMAGED content") {
		t.Errorf("verify: %v\n%s", ok, text)
	}
	b.startMember(m)
	b.awaitReady()
	time.Sleep(3 * time.Second) // run under load
	stop()
	b.audit(s.Ledger)
	b.checkSameState()
	for _, seen := range b.Members {
		b.awaitAdvice(seen, "The disk on m3 has corrupted some messages. Those found so far have been restored from other members.", "dmesg")
	}

	damageLog := func() {
		m.Stop()
		b.flipBits(filepath.Join(m.Dir, "raft", "raft.db"), func(int) []int { return []int{4096 + 20} })
	}
	damageLog()
	b.startMember(m)
	b.awaitReady()
	damageLog()
	if text, ok := b.verify(m); ok || !strings.Contains(text, "DAMAGED log") || strings.Contains(text, "DAMAGED content") {
		t.Errorf("verify: %v\n%s", ok, text)
	}
	out, err := exec.Command(b.Exe, "serve", "--config", m.Config).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "boundary token --replace "+m.Name) {
		t.Errorf("serve: %v\n%s", err, out)
	}
	after := b.newSender(50, 4, 10*time.Millisecond)
	after.Targets = after.Targets[:2]
	after.Run(b.ctx)
	b.audit(after.Ledger)
}
