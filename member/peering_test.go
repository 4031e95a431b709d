//go:build e2e

package member

import (
	"crypto/tls"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/cluster/pki"
	"mailraft/cluster/port"
	"mailraft/fsm/command"
	"mailraft/internal/ledger"
	"mailraft/internal/mail"
	"mailraft/member/config"
	"mailraft/member/datadir"
	"mailraft/member/recovery"
)

// replaceDisk replaces a stopped member's data directory with a copy of c's. It
// returns a configuration that points to the old directory.
func (h *testBoundary) replaceDisk(i int, c config.Config) config.Config {
	h.t.Helper()
	old := h.configs[i]
	old.Dir = filepath.Join(h.t.TempDir(), "old")
	if err := errors.Join(os.Rename(h.configs[i].Dir, old.Dir), os.CopyFS(h.configs[i].Dir, os.DirFS(c.Dir))); err != nil {
		h.t.Fatal(err)
	}
	return old
}

// isUnusable reports whether member i's data directory is marked as unusable.
func (h *testBoundary) isUnusable(i int) bool {
	_, err := datadir.ReadIdentity(h.configs[i].Dir)
	return errors.Is(err, datadir.ErrUnusable)
}

// wantNoQuorum checks that no running member has a quorum for the duration d.
func (h *testBoundary) wantNoQuorum(d time.Duration) {
	h.t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		for _, m := range h.members {
			if m != nil && m.node.Lease().Valid() {
				h.t.Fatalf("%s has a quorum", m.cfg.Name)
			}
		}
	}
}

// One member's disk is rolled back while another member is lagging. The two
// form a majority, but must not elect a leader, because only the third member
// has some of the mail.
func TestRolledBackMemberAndSlowMember(t *testing.T) {
	h := newTestBoundary(t, 3)
	h.send(5)
	id := h.members[0].id.ID
	h.stop(0)
	image := cloneDataDir(t, h.configs[0])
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
	h.stop(2) // it falls behind from here on
	h.propose(command.KindQueue, command.QueueChange{Suspend: true})
	s := &ledger.Sender{Ledger: ledger.New(), From: "s@example.org", Count: 20, Sessions: 4, RetryDelay: 50 * time.Millisecond,
		Targets:   []string{h.members[0].smtpPorts.Addrs()[0], h.members[1].smtpPorts.Addrs()[0]},
		Recipient: func(int) string { return "u@example.test" }, Size: func(int) int { return 1000 }}
	s.Run(h.ctx)
	h.stop(0)
	h.stop(1)
	h.replaceDisk(0, image)
	h.start(0)
	h.start(2)
	h.wantNoQuorum(8 * time.Second)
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

// Clones of all members have been running elsewhere, and one is later started
// in place of its original. The clone stops permanently, and the other members
// keep running.
func TestCloneStartedByMistake(t *testing.T) {
	h := newTestBoundary(t, 3)
	h.send(5)
	originals := []config.Config{}
	for i := range h.configs {
		h.stop(i)
		originals = append(originals, cloneDataDir(t, h.configs[i]))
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
	h.until("the copy stops for good", func() bool { return h.isUnusable(0) })
	h.stop(0)
	h.send(10)
	if h.isUnusable(1) || h.isUnusable(2) {
		t.Error("a clone stopped an original member")
	}
	h.replaceDisk(0, original)
	h.start(0)
	h.ready()
	h.send(10)
	h.sameState()
}

// A recovery is run on one member while the other two are still working. That
// member must stop, and the others must keep running.
func TestRecoveryByMistake(t *testing.T) {
	h := newTestBoundary(t, 3)
	h.send(5)
	h.stop(0)
	order := confirmedRequest()
	order.Force = true
	if r, err := recovery.Recover(h.configs[0], order, quiet); err != nil || !r.Done {
		t.Fatalf("recover: %v, %+v", err, r)
	}
	h.ready()
	h.send(20)
	h.start(0)
	h.until("the recovered member stops for good", func() bool { return h.isUnusable(0) })
	h.stop(0)
	h.send(20)
	if h.isUnusable(1) || h.isUnusable(2) {
		t.Error("the recovered member stopped another member")
	}
}

// A cluster is recovered from one member after the others are lost. When they
// later come back, they wait for an operator instead of forming a second
// majority.
func TestLostMembersReturnAfterRecovery(t *testing.T) {
	h := newTestBoundary(t, 3)
	h.send(5)
	for i := range h.configs {
		h.stop(i)
	}
	if r, err := recovery.Recover(h.configs[0], confirmedRequest(), quiet); err != nil || !r.Done {
		t.Fatalf("recover: %v, %+v", err, r)
	}
	h.start(0)
	h.until("the recovered member leads", func() bool { return h.members[0].node.Lease().Valid() })
	h.start(1)
	h.start(2)
	for _, m := range h.members[1:] {
		h.until(m.cfg.Name+" waits for an operator", func() bool { _, waits := m.greeter.Restriction(); return waits })
	}
	recovered := h.members[0]
	h.members[0] = nil
	h.wantNoQuorum(8 * time.Second)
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

// The cluster is recovered from a member that was behind. When a lost member
// returns, each rejects the other, and the status must blame the lost one.
func TestReturningLostMemberIsBlamedForTheRejection(t *testing.T) {
	h := newTestBoundary(t, 3)
	h.stop(0)
	h.ready()
	h.send(5)
	h.stop(1)
	h.stop(2)
	if r, err := recovery.Recover(h.configs[0], confirmedRequest(), quiet); err != nil || !r.Done {
		t.Fatalf("recover: %v, %+v", err, r)
	}
	h.start(0)
	h.until("the recovered member leads", func() bool { return h.members[0].node.Lease().Valid() })
	h.start(1)

	var rejections []api.Notice
	h.until("the rejection is reported", func() bool {
		rejections = slices.DeleteFunc(h.members[0].greeter.Notices(), func(n api.Notice) bool { return !strings.Contains(n.Text, "rejected") })
		return len(rejections) > 0
	})
	if got, want := rejections[0].Name, h.configs[1].Name; got != want {
		t.Errorf("the notice is about %s, want %s: %s", got, want, rejections[0].Text)
	}
}

// A disk image is recovered in a drill and gains a second voter. The recovered
// member can't stop the old majority on its own. Once both of its voters are
// running, two clusters could deliver mail, so the old members wait for an
// operator.
func TestRecoveredBoundaryMeetsWorkingMajority(t *testing.T) {
	h := newTestBoundary(t, 3)
	h.addFormerMember() // so that the second voter only counts if the first one lists it
	for i := range h.configs {
		h.stop(i)
	}
	if r, err := recovery.Recover(h.configs[0], confirmedRequest(), quiet); err != nil || !r.Done {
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
		if reason, _ := m.greeter.Restriction(); reason != "" {
			t.Fatalf("the recovered image stopped %s: %s", m.cfg.Name, reason)
		}
	}
	h.start(second)
	for _, m := range h.members[1:3] {
		h.until(m.cfg.Name+" waits for an operator", func() bool { _, waits := m.greeter.Restriction(); return waits })
	}
}

// addFormerMember adds a member and removes it again. It returns the CA, opened
// with the secret on that member's disk.
func (h *testBoundary) addFormerMember() *pki.CA {
	h.t.Helper()
	i := h.configure(func(c *config.Config) { c.Name, c.Dir = "former", filepath.Join(h.dir, "former") })
	h.join(i)
	h.ready()
	id, b := h.members[i].id, h.members[i].fsm.Settings().Boundary
	h.propose(command.KindMemberRemove, command.MemberRemove{Member: id.ID, SkipDrain: true})
	h.stop(i)
	h.configs, h.members = h.configs[:i], h.members[:i]
	h.until("the others know that it has left", func() bool {
		return !slices.ContainsFunc(h.members, func(m *Member) bool {
			v := m.fsm.View()
			defer v.Close()
			_, isFormer := v.FormerMember(id.ID)
			return !isFormer || len(m.fsm.Settings().Boundary.Voters) != i
		})
	})
	h.ready()

	ca, err := pki.OpenCA(b.CA, b.CAKey, id.Secret())
	if err != nil {
		h.t.Fatal(err)
	}
	return ca
}

// denyAs connects to m as an invented member, and rejects it in the name of a
// working cluster of the given generation. It returns once m has evaluated that.
func (h *testBoundary) denyAs(ca *pki.CA, id mail.MemberID, generation byte, m *Member) {
	h.t.Helper()
	key, csr, keyErr := pki.NewRequest()
	who := pki.Identity{Boundary: ca.Boundary(), Role: pki.RoleMember, Member: id, Name: "invented"}
	der, issueErr := ca.Issue(csr, who, time.Now(), pki.CertLifetime)
	cert, certErr := tls.X509KeyPair(pki.EncodeCert(der), key)
	conn, dialErr := tls.Dial("tcp", m.cfg.Cluster.Listen, &tls.Config{
		InsecureSkipVerify:   true,
		NextProtos:           []string{port.Raft},
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &cert, nil },
	})
	if err := errors.Join(keyErr, issueErr, certErr, dialErr); err != nil {
		h.t.Fatal(err)
	}
	defer conn.Close()

	greeting := "\xa3\x03" + string(rune(generation)) + "\x0a\xf5\x0f\x81\x6b127.0.0.1:1" // has a lease and another voter
	const denial = "\xa1\x01\x62no"
	for _, message := range []string{greeting, denial} {
		if _, err := conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(message))), message...)); err != nil {
			h.t.Fatal(err)
		}
	}
	if n, err := io.Copy(io.Discard, conn); n <= 1 { // the first byte only accepts the connection
		h.t.Fatalf("%s sent no greeting: %v", m.cfg.Name, err)
	}
}

// A removed member's disk has the CA's key, which can sign any number of members.
func TestInventedMembersCannotStopAWorkingMajority(t *testing.T) {
	for name, generation := range map[string]byte{"a larger cluster": 1, "a recovered cluster": 9} {
		t.Run(name, func(t *testing.T) {
			h := newTestBoundary(t, 3)
			ca := h.addFormerMember()
			for _, m := range h.members {
				for id := mail.MemberID(1); id <= 4; id++ {
					h.denyAs(ca, id, generation, m)
				}
				if reason, _ := m.greeter.Restriction(); reason != "" {
					t.Fatalf("invented members stopped %s: %s", m.cfg.Name, reason)
				}
			}

			// They could be real, so the admin must hear of them. Notices expire, so repeat the denial.
			h.until("the denial is reported", func() bool {
				h.denyAs(ca, 1, generation, h.members[0])
				isDenial := func(n api.Notice) bool { return strings.Contains(n.Text, "rejected by invented") }
				return slices.ContainsFunc(h.members[0].greeter.Notices(), isDenial)
			})
			h.send(5)
		})
	}
}

// Images of the first two members have a quorum, and know none of the other three.
func TestImagesOfTwoVotersStopWhenTheMajorityReturns(t *testing.T) {
	h := newTestBoundary(t, 2)
	var images []config.Config
	for i := range h.configs {
		h.stop(i)
	}
	for i := range h.configs {
		images = append(images, cloneDataDir(t, h.configs[i]))
		h.start(i)
	}
	h.ready()
	for range 3 {
		h.join(h.configure())
	}
	h.until("all five are voters", func() bool {
		return !slices.ContainsFunc(h.members, func(m *Member) bool { return len(m.fsm.Settings().Boundary.Voters) < 5 })
	})

	for i := range h.configs {
		h.stop(i)
	}
	for i, image := range images {
		h.replaceDisk(i, image)
		h.start(i)
	}
	h.ready()
	for i := len(images); i < len(h.configs); i++ {
		h.start(i)
	}
	h.until("the restored members stop for good", func() bool { return h.isUnusable(0) && h.isUnusable(1) })
}

// awaitRecordedCommit waits until every member knows that member i's log has
// grown since the call, so that they can detect a rollback to an earlier image.
func (h *testBoundary) awaitRecordedCommit(i int) {
	h.t.Helper()
	end, _ := h.members[i].fsm.Applied()
	h.send(1)
	h.until("the others know how far the member has got", func() bool {
		return !slices.ContainsFunc(h.members, func(m *Member) bool {
			v := m.fsm.View()
			defer v.Close()
			row, _ := v.Member(h.members[i].id.ID)
			return row.Commit <= end
		})
	})
}

// newGrownBoundary returns a three-member cluster, and an image of its first
// member from before the others joined.
func newGrownBoundary(t *testing.T) (*testBoundary, config.Config) {
	h := newLoneMember(t)
	h.stop(0)
	image := cloneDataDir(t, h.configs[0])
	h.start(0)
	h.ready()
	h.join(h.configure())
	h.join(h.configure())
	h.ready()
	h.awaitRecordedCommit(0)
	return h, image
}

// The restored member elects itself before the others can reach it.
func TestSoleVoterImageStopsWhenTheMajorityReturns(t *testing.T) {
	h, image := newGrownBoundary(t)
	for i := range h.configs {
		h.stop(i)
	}
	h.replaceDisk(0, image)
	h.start(0)
	h.ready()

	h.start(1)
	h.start(2)
	h.until("the restored member stops for good", func() bool { return h.isUnusable(0) })
	if h.members[0].queue.Ready() == nil {
		t.Error("the restored member still accepts mail")
	}
	h.stop(0)
	h.send(5)
}

// The restored member learns of its rollback, but not of the other voters.
func TestSoleVoterImageCatchesUp(t *testing.T) {
	h, image := newGrownBoundary(t)
	for i := range h.configs {
		h.stop(i)
	}
	h.replaceDisk(0, image)
	h.configs[0].Cluster.Peers = []string{h.configs[1].Cluster.Listen}
	h.start(1) // alone, so that there's no leader to catch up with
	h.start(0)
	h.until("the rollback is detected", func() bool { why, _ := h.members[0].greeter.Restriction(); return why != "" })
	h.stop(1)
	h.wantNoQuorum(10 * time.Second)

	h.start(1)
	h.start(2)
	h.until("the member votes again", func() bool { why, _ := h.members[0].greeter.Restriction(); return why == "" })
	h.send(5)
	h.sameState()
	if r := h.members[1].fsm.Settings().Boundary.Rollback; r != nil {
		t.Errorf("one member was reverted, but the cluster reports that a majority was: %+v", *r)
	}
}

// If the members that it doesn't know of are gone, a recovery is the way out.
func TestRolledBackSoleVoterCanBeRecovered(t *testing.T) {
	h := newLoneMember(t)
	id := h.members[0].id
	h.stop(0)
	if err := id.SetMark(datadir.MarkRolledBack, "according to m2"); err != nil {
		t.Fatal(err)
	}
	req := confirmedRequest()
	if r, err := recovery.Recover(h.configs[0], req, quiet); !errors.Is(err, recovery.ErrNotConfirmed) || r.Done {
		t.Fatalf("recover without force: %v, %+v", err, r)
	}
	req.Force = true
	if r, err := recovery.Recover(h.configs[0], req, quiet); err != nil || !r.Done || r.Outdated != "according to m2" {
		t.Fatalf("recover: %v, %+v", err, r)
	}
	h.start(0)
	h.send(1)
}

func TestSoleVoterImageStopsAfterAMistakenRecovery(t *testing.T) {
	h, image := newGrownBoundary(t)
	id := h.members[0].id
	h.stop(0)
	h.send(1) // the others have a quorum without it
	h.replaceDisk(0, image)
	if err := id.SetMark(datadir.MarkRolledBack, "according to m2"); err != nil {
		t.Fatal(err)
	}
	req := confirmedRequest()
	req.Force = true
	if _, err := recovery.Recover(h.configs[0], req, quiet); err != nil {
		t.Fatal(err)
	}
	h.start(0)
	h.until("the recovered member stops for good", func() bool { return h.isUnusable(0) })
	h.stop(0)
	h.send(1)
}

// Reverting a host also reverts its configuration file.
func TestRevertedSettingsAreRecorded(t *testing.T) {
	h := newTestBoundary(t, 3)
	id, oldSite := h.members[2].id.ID, h.configs[2].Site
	restartAt := func(site string) {
		h.configs[2].Site = site
		h.start(2)
		h.until("the site is recorded", func() bool { return h.members[0].fsm.Settings().Member(id).Site == site })
	}
	h.stop(2)
	image := cloneDataDir(t, h.configs[2])
	restartAt("elsewhere")
	h.awaitRecordedCommit(2)

	h.stop(2)
	h.replaceDisk(2, image)
	restartAt(oldSite)
}
