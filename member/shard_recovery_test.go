//go:build e2e

package member

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/cluster/replica"
	"mailraft/fsm/command"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/ledger"
	"mailraft/internal/mail"
	"mailraft/member/boundary"
	"mailraft/member/config"
	"mailraft/member/datadir"
	"mailraft/member/recovery"
	"mailraft/store/backup"
)

// joinAs joins a configured member using a token issued for req, and starts it.
func (h *testBoundary) joinAs(i int, req api.TokenRequest) {
	h.t.Helper()
	req.Role, req.MaxUses, req.TTL = tables.RoleMember, 1, mail.Duration(time.Hour.Milliseconds())
	inviter := h.any()
	token, err := inviter.NewToken(h.ctx, req)
	if err != nil {
		h.t.Fatal(err)
	}
	if _, err := boundary.Join(h.ctx, h.configs[i], inviter.cfg.Cluster.Listen, token); err != nil {
		h.t.Fatal(err)
	}
	h.start(i)
}

// queueInTopology adds members to a pair, and leaves each non-witness member
// with both delivered and queued mail. The returned sender only tracks the
// queued mail. All members have caught up by the time it returns.
func queueInTopology(t *testing.T, more ...api.TokenRequest) (h *testBoundary, s *ledger.Sender) {
	h = newTestBoundary(t, 2)
	for _, order := range more {
		h.joinAs(h.configure(), order)
	}
	h.until("all members vote", func() bool { return len(h.any().fsm.Settings().Boundary.Voters) == len(h.members) })
	h.ready()
	h.send(8)
	h.awaitFinished()
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1", Suspend: true})
	s = &ledger.Sender{
		Ledger: ledger.New(), From: "s@example.org", Count: 4, Sessions: 1, RetryDelay: 50 * time.Millisecond,
		Recipient: func(int) string { return "queued@example.test" },
		Size:      func(int) int { return 5000 },
	}
	for _, m := range h.members {
		if !m.id.Witness {
			s.Targets = m.smtpPorts.Addrs()[:1]
			s.Run(h.ctx)
		}
	}
	for _, m := range h.members {
		h.until("the member has caught up", func() bool { return m.catchUp(h.ctx) == nil })
	}
	return h, s
}

var secondPair = []api.TokenRequest{{Shard: 2}, {Shard: 2}}

func (h *testBoundary) stopAll() {
	for i := range h.members {
		h.stop(i)
	}
}

// Mail that the survivor doesn't store isn't discarded. It's delivered once a
// member that has it rejoins.
func TestRecoverWaitsForTheMailOfOtherMembers(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name              string
		more              []api.TokenRequest
		survivor, returns int
	}{
		{name: "on a member of another shard", more: secondPair, survivor: 0, returns: 2},
		{name: "on the witness", more: []api.TokenRequest{{Witness: true}}, survivor: 2, returns: 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			h, s := queueInTopology(t, tt.more...)
			h.awaitKeptContent(tt.survivor)
			h.awaitKeptContent(tt.returns)
			h.stopAll()
			r, err := recovery.Recover(h.configs[tt.survivor], confirmedRequest(), quiet)
			if err != nil {
				t.Fatal(err)
			}
			if len(r.MissingContent) != 0 {
				t.Errorf("%d messages were marked as lost", len(r.MissingContent))
			}
			if r.Elsewhere == 0 {
				t.Error("report doesn't count any mail stored on other members")
			}
			h.start(tt.survivor)
			survivor := h.members[tt.survivor]
			h.until("the survivor leads", survivor.node.Lease().Valid)
			if n := len(survivor.repair.ListMissing()); n != r.Elsewhere {
				t.Errorf("salvage would look for %d blobs, want %d", n, r.Elsewhere)
			}

			h.rejoinWithContent(tt.returns)
			h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1"})
			h.audit(s.Ledger)
		})
	}
}

// The mailboxes are lost along with a majority of the members. A single
// resubmit request refills them, even though it starts before shard 2 is back.
func TestResubmissionAfterRecoverWaitsForTheOtherShard(t *testing.T) {
	h, _ := queueInTopology(t, secondPair...)
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1"})
	h.awaitFinished()
	for _, i := range []int{0, 2} {
		h.until("the member has caught up", func() bool { return h.members[i].catchUp(h.ctx) == nil })
		h.awaitKeptContent(i)
	}
	h.stopAll()
	delivered := h.messages()
	mailboxes, _ := filepath.Glob(filepath.Join(h.mail(), "*"))
	for _, dir := range mailboxes {
		if err := os.RemoveAll(dir); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := recovery.Recover(h.configs[0], confirmedRequest(), quiet); err != nil {
		t.Fatal(err)
	}
	h.start(0)
	h.until("the survivor leads", h.members[0].node.Lease().Valid)
	h.propose(command.KindRequestAdd, command.RequestAdd{Database: "DB1"})
	h.until("the request has found all mail", func() bool {
		v := h.members[0].fsm.View()
		defer v.Close()
		r, _ := v.Request(1)
		return r.Scanned
	})
	h.rejoinWithContent(2)
	h.until("all mail is in the mailboxes again", func() bool { return len(h.messages()) == len(delivered) })
}

// rejoinWithContent rejoins a member that was excluded by a recovery, keeping
// its old content.
func (h *testBoundary) rejoinWithContent(member int) {
	h.t.Helper()
	old := h.configs[member]
	i := h.configure(func(c *config.Config) { c.Name = old.Name })
	if err := os.CopyFS(h.configs[i].Path(datadir.DirContent), os.DirFS(old.Path(datadir.DirContent))); err != nil {
		h.t.Fatal(err)
	}
	h.joinAs(i, api.TokenRequest{Replace: old.Name})
}

// If none of a shard's members return, a member of another shard can deliver
// the mail from one of their disks.
func TestSalvageDeliversTheMailOfAnotherShard(t *testing.T) {
	h, s := queueInTopology(t, secondPair...)
	h.awaitKeptContent(0)
	h.awaitKeptContent(2)
	contentOf := map[mail.ID][]byte{}
	v := h.members[2].fsm.View()
	for id, c := range v.Placements(mail.ID{}) {
		if r, err := h.members[2].content.Open(c.ID); err == nil {
			contentOf[id], _ = io.ReadAll(r)
			r.Close()
		}
	}
	v.Close()
	h.stopAll()
	if _, err := recovery.Recover(h.configs[0], confirmedRequest(), quiet); err != nil {
		t.Fatal(err)
	}
	h.start(0)
	survivor := h.members[0]
	h.until("the survivor leads", survivor.node.Lease().Valid)
	for id := range survivor.repair.ListMissing() {
		if err := survivor.repair.Supply(id, bytes.NewReader(contentOf[id])); err != nil {
			t.Fatal(err)
		}
	}
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1"})
	h.audit(s.Ledger)
}

// A backup doesn't wait for hosts that are down, and counts their mail as missing.
func TestBackupSkipsShardThatIsDown(t *testing.T) {
	h, _ := queueInTopology(t, append([]api.TokenRequest{{Witness: true}}, secondPair...)...)
	h.awaitKeptContent(0)
	h.stop(3)
	h.stop(4)
	m := h.members[0]
	h.until("the connections have ended", func() bool {
		return tables.Count(m.replica.Stats().Peers, func(p replica.PeerStats) bool { return p.Connected }) == 2
	})
	pulls := m.replica.Stats().Pulls
	var saved bytes.Buffer
	if err := m.newSaver().Save(h.ctx, &saved); err != nil {
		t.Fatal(err)
	}
	_, tail, err := backup.Check(&saved, nil)
	if err != nil || tail.Absent == 0 {
		t.Fatalf("got %d absent blobs and error %v, want some absent and no error", tail.Absent, err)
	}
	// Content may only have been fetched if a running member was its stand-in.
	if n := m.replica.Stats().Pulls - pulls; n > tail.ContentCount {
		t.Errorf("got %d fetch attempts, want at most the backup's %d blobs", n, tail.ContentCount)
	}
}

// awaitKeptContent waits until member i has the content of every message it's
// responsible for storing.
func (h *testBoundary) awaitKeptContent(i int) {
	h.t.Helper()
	at, _ := h.members[i].fsm.Applied()
	h.until("the member has its content", func() bool {
		all, _ := h.members[i].repair.Complete()
		return all >= at
	})
}

func TestBackupOfShardsHasAllUndeliveredMail(t *testing.T) {
	h, s := queueInTopology(t, secondPair...)
	h.checkReadsOtherShard()
	var saved bytes.Buffer
	if err := h.members[2].newSaver().Save(h.ctx, &saved); err != nil {
		t.Fatal(err)
	}
	h.stopAll()
	i := h.configure()
	r, err := recovery.Restore(h.configs[i], &saved, recovery.RestoreRequest{}, quiet)
	if err != nil {
		t.Fatal(err)
	}
	if !r.Backup.WithoutSafetyNet || r.Counts.InSafetyNet != 0 {
		t.Errorf("backup claims to include the Safety Net: %+v", r)
	}
	if r.MissingContent != 0 {
		t.Errorf("the content of %d messages is missing", r.MissingContent)
	}
	h.start(i)
	h.until("the member leads", h.members[i].node.Lease().Valid)
	v := h.members[i].fsm.View()
	if since := safetynet.HeldSince(v.Tables, safetynet.AllDatabases, r.Backup.Time); since != r.Backup.Time {
		t.Errorf("the Safety Net claims to reach back to %s, before the backup of %s", since, r.Backup.Time)
	}
	v.Close()
	for _, key := range []mail.QueueKey{"", "db/DB1"} {
		h.propose(command.KindQueue, command.QueueChange{Key: key})
	}
	h.audit(s.Ledger)
}

// checkReadsOtherShard checks that an administrator can use the first member to
// view a message accepted by the third.
func (h *testBoundary) checkReadsOtherShard() {
	t := h.t
	body := []byte("Subject: far\r\n\r\nfrom shard 2\r\n")
	m := h.submit(2, body)
	h.until("the first member knows the message", func() bool { _, ok := h.row(0, m.ID); return ok })
	r, err := adminHost{h.members[0]}.Open(h.ctx, m.Content.ID)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if got, err := io.ReadAll(r); err != nil || !bytes.Equal(got, body) {
		t.Errorf("got %q, %v", got, err)
	}
}

// After a recovery on the witness, m1 joins with an empty disk. The mail only
// exists on m2's old disk.
func TestRecoverOnTheWitnessWaitsForTheLastDisk(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		end  func(h *testBoundary)
		want tables.RequestState
	}{
		"it returns":     {func(h *testBoundary) { h.rejoinWithContent(1) }, tables.RequestCompleted},
		"it is replaced": {func(h *testBoundary) { h.rejoinEmpty(1) }, tables.RequestGaps},
		"it is given up": {(*testBoundary).removeSecond, tables.RequestGaps},
	} {
		t.Run(name, func(t *testing.T) {
			h, _ := queueInTopology(t, api.TokenRequest{Witness: true})
			h.awaitKeptContent(1)
			h.stopAll()
			if _, err := recovery.Recover(h.configs[2], confirmedRequest(), quiet); err != nil {
				t.Fatal(err)
			}
			h.start(2)
			w := h.members[2]
			h.until("the witness leads", w.node.Lease().Valid)
			h.rejoinEmpty(0)
			h.propose(command.KindRequestAdd, command.RequestAdd{Database: "DB1"})
			request := func() tables.Request {
				v := w.fsm.View()
				defer v.Close()
				r, _ := v.Request(1)
				return r
			}
			h.ready() // the new member only votes once it has found that no running member has the mail
			h.until("the request has found all mail", func() bool { return request().Scanned })
			if r := request(); !r.IsOpen() || w.repair.CountLost() > 0 {
				t.Fatalf("the request is %s, and %d messages count as lost", r.State, w.repair.CountLost())
			}
			h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1"})
			tt.end(h)
			h.until("the request ends", func() bool { r := request(); return !r.IsOpen() })
			if r := request(); r.State != tt.want {
				t.Errorf("the request is %s, want %s", r.State, tt.want)
			}
			isLost := tt.want == tables.RequestGaps
			h.until("only mail that no disk has counts as lost", func() bool { return w.repair.CountLost() > 0 == isLost })
		})
	}
}

// removeSecond does the equivalent of "mailraft boundary remove m2 --confirm m2".
func (h *testBoundary) removeSecond() {
	remove := func(consent string) error {
		order := api.MemberRequest{Confirm: consent}
		return api.NewClient(h.any().cfg.Socket).Post(h.ctx, "/v1/members/m2/remove", nil, order, new(api.Change))
	}
	if remove("") == nil {
		h.t.Error("m2 was removed without confirmation")
	}
	if err := remove("m2"); err != nil {
		h.t.Fatal(err)
	}
}

// rejoinEmpty replaces a member with one that has an empty disk.
func (h *testBoundary) rejoinEmpty(member int) {
	h.t.Helper()
	name := h.configs[member].Name
	h.joinAs(h.configure(func(c *config.Config) { c.Name = name }), api.TokenRequest{Replace: name})
}
