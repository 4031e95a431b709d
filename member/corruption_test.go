//go:build e2e

package member

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/internal/ledger"
	"mailraft/internal/mail"
	"mailraft/member/config"
	"mailraft/member/datadir"
	"mailraft/member/recovery"
	"mailraft/store/raftlog"
	"mailraft/store/state"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
)

// files returns member i's files that match pattern.
func (h *testBoundary) files(i int, pattern ...string) []string {
	h.t.Helper()
	list, err := filepath.Glob(filepath.Join(append([]string{h.configs[i].Dir}, pattern...)...))
	if err != nil || len(list) == 0 {
		h.t.Fatalf("%v: %v, %v", pattern, list, err)
	}
	return list
}

func flip(t *testing.T, path string, at ...int) {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, i := range at {
		b[i] ^= 1
	}
	if err := os.WriteFile(path, b, 0o600); err != nil {
		t.Fatal(err)
	}
}

// digest hashes all of the files in dir, including their names and timestamps.
func digest(t *testing.T, dir string) string {
	t.Helper()
	h := sha256.New()
	err := filepath.Walk(dir, func(path string, info os.FileInfo, err error) error {
		if err != nil || info.IsDir() || info.Mode()&os.ModeSocket != 0 {
			return err
		}
		b, err := os.ReadFile(path)
		fmt.Fprintln(h, path, info.Size(), info.ModTime(), info.Mode())
		h.Write(b)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("%x", h.Sum(nil))
}

// verify runs Verify and checks that it doesn't modify anything.
func (h *testBoundary) verify(i int) (found int, text string) {
	h.t.Helper()
	dir := h.configs[i].Dir
	before := digest(h.t, dir)
	var out bytes.Buffer
	found, err := datadir.Verify(dir, &out)
	if err != nil {
		h.t.Fatal(err)
	}
	if digest(h.t, dir) != before {
		h.t.Error("verify changed the directory")
	}
	return found, out.String()
}

// A member detects flipped bits and a truncated file among its segments, and
// replaces the corrupt content with copies from other members.
func TestCorruptContentIsRepaired(t *testing.T) {
	h := newTestBoundary(t, 3, func(c *config.Config) { c.Content.ScrubRate = "0" }) // a scrub would start a new segment
	h.send(40)
	h.stop(1)
	h.configs[1].Content = config.Content{ScrubRate: "1GiB", ScrubInterval: "100ms"}
	if err := h.configs[1].Complete(); err != nil {
		t.Fatal(err)
	}
	if found, text := h.verify(1); found > 0 {
		t.Fatalf("verify found damage in an intact directory:\n%s", text)
	}
	segments := h.files(1, "content", "*.seg")
	b, err := os.ReadFile(segments[0])
	if err != nil {
		t.Fatal(err)
	}
	size := len(b)
	flip(t, segments[0], size/3, size/2)
	if err := os.Truncate(segments[0], int64(size-100_000)); err != nil {
		t.Fatal(err)
	}
	const missing = "required blobs are missing or corrupt"
	if found, text := h.verify(1); found < 3 || !strings.Contains(text, "DAMAGED content") || !strings.Contains(text, missing) {
		t.Fatalf("found %d:\n%s", found, text)
	}
	h.start(1)
	h.ready()
	h.until("damaged content is found and replaced", func() bool {
		m := h.members[1]
		all, _ := m.repair.Complete()
		return all > 0 && m.repair.Progress().Missing == 0 && m.content.Stats().Corruptions > 0 && m.repair.ScrubProgress().Pass > 2
	})
	h.wantIntactContent(1, 40)
	h.send(10)
	h.sameState()
	h.awaitAllContent(1, 50) // wait, because only a majority has the content when a message is accepted
	h.stop(1)
	if _, text := h.verify(1); strings.Contains(text, missing) {
		t.Errorf("content is still missing:\n%s", text)
	}
}

// wantIntactContent checks that member i has at least n content blobs, all of
// them intact.
func (h *testBoundary) wantIntactContent(i, n int) {
	h.t.Helper()
	m := h.members[i]
	v := m.fsm.View()
	defer v.Close()
	found := 0
	for c := range v.Contents(mail.ContentID{}) {
		r, err := m.content.Open(c.ID)
		if err != nil {
			h.t.Errorf("%s: %v", c.ID, err)
			continue
		}
		if size, err := io.Copy(io.Discard, struct{ io.Reader }{r}); err != nil || size != c.Size {
			h.t.Errorf("%s: %d of %d bytes, %v", c.ID, size, c.Size, err)
		}
		r.Close()
		found++
	}
	if found < n {
		h.t.Errorf("%d contents, want %d", found, n)
	}
}

// A cluster's only member won't start if its log or state is corrupt. The error
// explains what to do, and verify detects the corruption.
func TestCorruptLogAndStatePreventStartup(t *testing.T) {
	h := newTestBoundary(t, 1)
	h.propose(command.KindMark, command.Mark{})
	h.stop(0)
	dir := h.configs[0].Dir
	for name, c := range map[string]struct {
		damage func()
		want   error
		what   string
	}{
		"page of the log": {func() { flip(t, filepath.Join(dir, "raft", "raft.db"), 4096*3, 4096*3+8, 4096*2+8, 4096*4+8) }, raftlog.ErrDamaged, "log"},
		"meta page":       {func() { flip(t, filepath.Join(dir, "raft", "raft.db"), 4096+20) }, raftlog.ErrDamaged, "log"},
		"log cut": {func() {
			if err := os.Truncate(filepath.Join(dir, "raft", "raft.db"), 8192); err != nil {
				t.Fatal(err)
			}
		}, raftlog.ErrDamaged, "log"},
		"log put back empty": {func() {
			if err := os.Remove(filepath.Join(dir, "raft", "raft.db")); err != nil {
				t.Fatal(err)
			}
		}, raftlog.ErrMismatch, "log"},
		"manifest": {func() {
			for _, f := range h.files(0, "state", "MANIFEST-*") {
				flip(t, f, 30)
			}
		}, state.ErrDamaged, "state"},
	} {
		t.Run(name, func(t *testing.T) {
			whole := filepath.Join(t.TempDir(), "whole")
			if err := os.CopyFS(whole, os.DirFS(dir)); err != nil {
				t.Fatal(err)
			}
			c.damage()
			m, err := Start(h.configs[0], hclog.NewNullLogger(), func(err error) { t.Errorf("fatal: %v", err) })
			if err == nil {
				m.Stop()
				t.Fatal("started")
			}
			for _, word := range []string{"boundary token --replace m1", "boundary join", dir} {
				if !strings.Contains(err.Error(), word) {
					t.Errorf("%q missing from error: %v", word, err)
				}
			}
			if !errors.Is(err, c.want) {
				t.Errorf("got %v, want %v", err, c.want)
			}
			if found, text := h.verify(0); found == 0 || !strings.Contains(text, "DAMAGED "+c.what) {
				t.Errorf("verify found %d problems, want it to report the damage:\n%s", found, text)
			}
			if err := errors.Join(os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(whole))); err != nil {
				t.Fatal(err)
			}
		})
	}
	h.start(0)
	h.ready()
}

// An older log can't be detected by its term if there hasn't been an election.
func TestVerifyDetectsOlderLogOfSameTerm(t *testing.T) {
	h := newTestBoundary(t, 1)
	h.propose(command.KindMark, command.Mark{})
	h.stop(0)
	dir, err := datadir.OpenOffline(&h.configs[0], quiet, func(err error) { t.Error(err) })
	if err != nil {
		t.Fatal(err)
	}
	applied, _ := dir.FSM.Applied()
	last, err := dir.Log.LastIndex()
	if err := errors.Join(err, dir.Log.DeleteRange(applied, last), dir.Close()); err != nil {
		t.Fatal(err)
	}

	if found, text := h.verify(0); found != 1 || !strings.Contains(text, "missing from the log") {
		t.Errorf("verify found %d problems, want it to report the missing entry:\n%s", found, text)
	}
}

// A corrupt block in the state hides rows. Commands that read a stopped
// member's directory must report this, or an operator might delete a directory
// that still holds undelivered mail.
func TestCorruptRowsAreNotOverlooked(t *testing.T) {
	const messages = 100
	h := newTestBoundary(t, 3)
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1", Suspend: true})
	sender := &ledger.Sender{Ledger: ledger.New(), From: "s@example.org", Count: messages, Sessions: 4, RetryDelay: 50 * time.Millisecond,
		Targets:   h.members[0].smtpPorts.Addrs()[:1],
		Recipient: func(n int) string { return fmt.Sprintf("u%d@example.test", n) },
		Size:      func(int) int { return 100 }}
	sender.Run(h.ctx)
	h.until("the member has caught up", func() bool { return h.members[0].catchUp(h.ctx) == nil })
	h.stop(0)
	h.start(0) // Pebble moves the rows from its log into a table file
	h.ready()
	for i := range h.members {
		h.stop(i)
	}
	table, size := "", 0 // the largest one
	for _, path := range h.files(0, "state", "*.sst") {
		if info, err := os.Stat(path); err == nil && int(info.Size()) > size {
			table, size = path, int(info.Size())
		}
	}
	incomplete := 0
	for at := 0; at < size; at += size / 16 {
		flip(t, table, at)
		if dir, err := recovery.OpenSalvage(h.configs[0].Dir, hclog.NewNullLogger()); err == nil {
			if n := len(dir.All()); n < messages && dir.Damage() == nil {
				t.Errorf("byte %d: salvage listed %d of %d messages without reporting damage", at, n, messages)
			} else if n < messages {
				incomplete++
			}
			dir.Close()
		}
		// Lookups in a corrupt block are slow, so the check must not do one per
		// message.
		if _, text := h.verify(0); strings.Count(text, "read state tables") > 10 {
			t.Errorf("byte %d: verify read a corrupt block repeatedly:\n%.1000s", at, text)
		}
		flip(t, table, at)
	}
	if incomplete == 0 {
		t.Error("none of the corruptions hid a message")
	}
}

// If a segment file goes missing, the member refetches its content before it's needed.
func TestLostSegmentIsFetched(t *testing.T) {
	for _, lost := range []string{"*.seg", "*"} { // the segments, or everything on the disk
		t.Run(lost, func(t *testing.T) {
			h := newTestBoundary(t, 3)
			h.send(20)
			h.ready()
			h.awaitAllContent(1, 20)
			h.stop(1)
			for _, path := range h.files(1, "content", lost) {
				if err := os.Remove(path); err != nil {
					t.Fatal(err)
				}
			}
			h.offline(1, func(*datadir.Offline) error { return nil }) // the first process after the loss may exit before fetching anything
			h.start(1)
			h.ready()
			h.awaitAllContent(1, 20)
			h.wantIntactContent(1, 20)
		})
	}
}

// A member sets its corrupt state aside, even if a crash interrupts the
// process. Until it has caught up again, its mail can be salvaged, but it can't
// be the survivor in a recovery.
func TestHealingKeepsWhatSalvageNeeds(t *testing.T) {
	h := newTestBoundary(t, 3)
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1", Suspend: true})
	h.submit(1, []byte("Subject: waits\r\n\r\n"))
	c, id := h.configs[1], h.members[1].id
	applied, _ := h.members[1].fsm.Applied()
	h.stop(1)
	if err := id.Heal(&c, vfs.Default, datadir.Healing{Damage: "a bad block", Index: applied}); err != nil {
		t.Fatal(err)
	}
	moving := c.Path(datadir.DirDamaged) + ".new"
	err := os.Rename(c.Path(datadir.DirDamaged), moving)
	if err := errors.Join(err, os.Rename(filepath.Join(moving, datadir.DirLog), c.Path(datadir.DirLog))); err != nil {
		t.Fatal(err)
	}
	if _, err := recovery.Recover(c, confirmedRequest(), quiet); err == nil || !strings.Contains(err.Error(), "mailraft salvage "+c.Path(datadir.DirDamaged)) {
		t.Errorf("recover: %v", err)
	}
	// The member may delete content later that only the old state needs.
	if err := os.RemoveAll(c.Path(datadir.DirContent)); err != nil {
		t.Fatal(err)
	}
	old, err := recovery.OpenSalvage(c.Path(datadir.DirDamaged), quiet)
	if err != nil {
		t.Fatal(err)
	}
	if list := old.All(); len(list) != 1 || list[0].MissingContent {
		t.Errorf("salvage found %+v, want one message with its content", list)
	}
	old.Close()

	h.start(1)
	h.until("the member votes again", func() bool { reason, _ := h.members[1].greeter.Restriction(); return reason == "" })
	h.sameState()
	if notices := h.members[1].localReport().Notices; len(notices) != 1 || !strings.Contains(notices[0].Text, "a bad block") {
		t.Errorf("notices: %+v", notices)
	}

	// The administrator may now delete the old files to free space.
	if err := os.RemoveAll(c.Path(datadir.DirDamaged)); err != nil {
		t.Fatal(err)
	}
	h.stop(1)
	h.start(1)
	h.ready()
	h.sameState()
}

// A member keeps running despite corruption while the others depend on it, and
// heals once they no longer do.
func TestMemberHealsWhenItsPartnerReturns(t *testing.T) {
	h := newTestBoundary(t, 3)
	h.stop(1)
	h.members[0].id.RecordDamage(raftlog.ErrDamaged)
	h.stop(0)
	h.start(0)
	h.until("the content is checked", func() bool { return h.members[0].repair.ScrubProgress().Finished != 0 })
	if !h.members[0].repair.HasKnownCorruption {
		t.Fatal("HasKnownCorruption = false, want true")
	}

	h.start(1)
	select {
	case <-h.members[0].Restart():
	case <-h.ctx.Done():
		t.Fatal("member didn't restart")
	}
	h.stop(0)
	h.start(0)

	if damage := h.members[0].id.KnownDamage(); damage != nil {
		t.Errorf("member didn't heal: %v", damage)
	}
	h.ready()
	h.sameState()
}

// Reading the corrupt data would stop a member that may be the last one running.
func TestMemberWithKnownCorruptionSkipsBackgroundReads(t *testing.T) {
	h := newTestBoundary(t, 3)
	h.send(3)
	h.stop(1)
	h.members[0].id.RecordDamage(raftlog.ErrDamaged)
	h.stop(0)
	h.start(0)

	h.ready()
	time.Sleep(2 * time.Second) // counting would start after a second

	if h.members[0].fsm.Coverage().Complete() {
		t.Error("deliveries were counted despite the corruption")
	}
	if h.members[0].localReport().HasAllMail() {
		t.Error("the member claims to have all mail")
	}
}
