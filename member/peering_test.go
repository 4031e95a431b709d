//go:build e2e

package member

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/internal/ledger"
	"mailraft/member/config"
	"mailraft/member/datadir"
	"mailraft/member/recovery"
)

// replaceDisk puts a copy of a data directory in the place of a stopped member's own. It
// returns the configuration with the path of the old directory.
func (h *testBoundary) replaceDisk(i int, c config.Config) config.Config {
	h.t.Helper()
	old := h.configs[i]
	old.Dir = filepath.Join(h.t.TempDir(), "old")
	if err := errors.Join(os.Rename(h.configs[i].Dir, old.Dir), os.CopyFS(h.configs[i].Dir, os.DirFS(c.Dir))); err != nil {
		h.t.Fatal(err)
	}
	return old
}

// stoppedForGood reports whether the data directory of a member is out of use.
func (h *testBoundary) stoppedForGood(i int) bool {
	_, err := datadir.ReadIdentity(h.configs[i].Dir)
	return errors.Is(err, datadir.ErrUnusable)
}

// neverLeads checks for a while that no running member has a quorum.
func (h *testBoundary) neverLeads(d time.Duration) {
	h.t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		for _, m := range h.members {
			if m != nil && m.node.Lease().Valid() {
				h.t.Fatalf("%s has a quorum", m.cfg.Name)
			}
		}
	}
}

// The disk of one member is rolled back while another one is behind. Together they are a
// majority, but must not elect a leader without the mail that only the third one has.
func TestRolledBackMemberAndSlowMember(t *testing.T) {
	h := newTestBoundary(t, 3)
	h.send(5)
	id := h.members[0].id.ID
	h.stop(0)
	image := copied(t, h.configs[0])
	end, _ := h.members[2].fsm.Applied()
	h.start(0)
	h.ready()
	h.send(20)
	h.until("the third member knows that the first one had more", func() bool {
		v := h.members[2].fsm.View()
		defer v.Close()
		m, _ := v.Member(id)
		return m.Commit > end
	})
	h.stop(2) // it is behind from now on
	h.propose(command.KindQueue, command.QueueChange{Suspend: true})
	s := &ledger.Sender{Ledger: ledger.New(), From: "s@example.org", Count: 20, Sessions: 4, Pause: 50 * time.Millisecond,
		Targets:   []string{h.members[0].ports.Addrs()[0], h.members[1].ports.Addrs()[0]},
		Recipient: func(int) string { return "u@example.test" }, Size: func(int) int { return 1000 }}
	s.Run(h.ctx)
	h.stop(0)
	h.stop(1)
	h.replaceDisk(0, image)
	h.start(0)
	h.start(2)
	h.neverLeads(8 * time.Second)
	h.start(1)
	h.ready()
	h.until("the member votes again", func() bool {
		_, isRolledBack := h.members[0].id.Mark(datadir.MarkRolledBack)
		return !isRolledBack
	})
	h.propose(command.KindQueue, command.QueueChange{})
	h.until("all accepted mail is delivered", func() bool {
		a, err := s.Ledger.Audit(h.mail())
		return err == nil && len(a.Lost) == 0 && a.Accepted == 20
	})
	h.sameState()
}

// Copies of all members have run elsewhere. Later one of them is started in the place of its
// original. The others continue, and the copy stops for good.
func TestCopyStartedByMistake(t *testing.T) {
	h := newTestBoundary(t, 3)
	h.send(5)
	originals := []config.Config{}
	for i := range h.configs {
		h.stop(i)
		originals = append(originals, copied(t, h.configs[i]))
	}
	for i := range h.configs {
		h.start(i)
	}
	h.ready()
	h.send(30)
	copies := []config.Config{}
	for i := range h.configs {
		h.stop(i)
		copies = append(copies, h.replaceDisk(i, originals[i]))
	}
	for i := range h.configs {
		h.start(i)
	}
	h.ready()
	h.send(5)
	h.stop(0)
	original := h.replaceDisk(0, copies[0])
	h.start(0)
	h.until("the copy stops for good", func() bool { return h.stoppedForGood(0) })
	h.stop(0)
	h.send(10)
	if h.stoppedForGood(1) || h.stoppedForGood(2) {
		t.Error("a copy has stopped an original")
	}
	h.replaceDisk(0, original)
	h.start(0)
	h.ready()
	h.send(10)
	h.sameState()
}

// A member was recovered although the other two work. It must stop, and they continue.
func TestRecoveryByMistake(t *testing.T) {
	h := newTestBoundary(t, 3)
	h.send(5)
	h.stop(0)
	order := consent()
	order.Alive = true
	if r, err := recovery.Recover(h.configs[0], order, quiet); err != nil || !r.Done {
		t.Fatalf("recover: %v, %+v", err, r)
	}
	h.ready()
	h.send(20)
	h.start(0)
	h.until("the recovered member stops for good", func() bool { return h.stoppedForGood(0) })
	h.stop(0)
	h.send(20)
	if h.stoppedForGood(1) || h.stoppedForGood(2) {
		t.Error("the recovered member has stopped another one")
	}
}

// A boundary was recovered with one member, because the others were lost. Later these start
// again. They wait for an operator, and do not form a majority beside the recovered boundary.
func TestLostMembersReturnAfterRecovery(t *testing.T) {
	h := newTestBoundary(t, 3)
	h.send(5)
	for i := range h.configs {
		h.stop(i)
	}
	if r, err := recovery.Recover(h.configs[0], consent(), quiet); err != nil || !r.Done {
		t.Fatalf("recover: %v, %+v", err, r)
	}
	h.start(0)
	h.until("the recovered member leads", func() bool { return h.members[0].node.Lease().Valid() })
	h.start(1)
	h.start(2)
	for _, m := range h.members[1:] {
		h.until(m.cfg.Name+" waits for an operator", func() bool { _, waits := m.greeter.Limits(); return waits })
	}
	recovered := h.members[0]
	h.members[0] = nil
	h.neverLeads(8 * time.Second)
	h.members[0] = recovered
	for i := 1; i < 3; i++ {
		h.stop(i)
		if reasons, err := datadir.Reinstate(h.configs[i].Dir); err != nil || len(reasons) != 1 {
			t.Errorf("reinstate: %v, %v", reasons, err)
		}
	}
	h.stop(0) // the operator decides that the old members are right
	h.start(1)
	h.start(2)
	h.ready()
	h.send(5)
}

// An image was recovered in a drill, and has got a second voter. Alone it cannot stop the old majority. When both
// run, two boundaries would deliver, so the old members wait.
func TestRecoveredBoundaryMeetsWorkingMajority(t *testing.T) {
	h := newTestBoundary(t, 3)
	for i := range h.configs {
		h.stop(i)
	}
	if r, err := recovery.Recover(h.configs[0], consent(), quiet); err != nil || !r.Done {
		t.Fatalf("recover: %v, %+v", err, r)
	}
	h.start(0)
	h.until("the recovered member leads", func() bool { return h.members[0].node.Lease().Valid() })
	second := h.configure()
	h.join(second)
	h.until("both know that they are voters", func() bool {
		return len(h.members[0].fsm.Settings().Boundary.Voters) == 2 && len(h.members[second].fsm.Settings().Boundary.Voters) == 2
	})
	h.stop(0)
	h.stop(second)
	h.start(1)
	h.start(2)
	h.ready()
	h.start(0)
	isRefusal := func(n api.Notice) bool { return strings.Contains(n.Text, "rejected") }
	h.until("an old member has met the image", func() bool {
		return slices.ContainsFunc(append(h.members[1].greeter.Notices(), h.members[2].greeter.Notices()...), isRefusal)
	})
	for _, m := range h.members[1:3] {
		if reason, _ := m.greeter.Limits(); reason != "" {
			t.Fatalf("the image has stopped %s: %s", m.cfg.Name, reason)
		}
	}
	h.start(second)
	for _, m := range h.members[1:3] {
		h.until(m.cfg.Name+" waits for an operator", func() bool { _, waits := m.greeter.Limits(); return waits })
	}
}
