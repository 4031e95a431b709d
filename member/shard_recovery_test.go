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

// joinAs lets a configured member join with a token for the order, and starts it.
func (h *testBoundary) joinAs(i int, order api.TokenOrder) {
	h.t.Helper()
	order.Role, order.Uses, order.Lifetime = tables.RoleMember, 1, mail.Duration(time.Hour.Milliseconds())
	inviter := h.any()
	token, err := inviter.NewToken(h.ctx, order)
	if err != nil {
		h.t.Fatal(err)
	}
	if _, err := boundary.Join(h.ctx, h.configs[i], inviter.cfg.Cluster.Listen, token); err != nil {
		h.t.Fatal(err)
	}
	h.start(i)
}

// queueInShape adds members to a pair, and leaves delivered and queued mail of each member, of which the sender knows
// only the queued mail. All members have applied it.
func queueInShape(t *testing.T, more ...api.TokenOrder) (h *testBoundary, s *ledger.Sender) {
	h = newTestBoundary(t, 2)
	for _, order := range more {
		h.joinAs(h.configure(), order)
	}
	h.until("all members vote", func() bool { return len(h.any().fsm.Settings().Boundary.Voters) == len(h.members) })
	h.ready()
	h.send(8)
	h.finished()
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1", Suspend: true})
	s = &ledger.Sender{
		Ledger: ledger.New(), From: "s@example.org", Count: 4, Sessions: 1, Pause: 50 * time.Millisecond,
		Recipient: func(int) string { return "queued@example.test" },
		Size:      func(int) int { return 5000 },
	}
	for _, m := range h.members {
		if !m.id.Witness {
			s.Targets = m.ports.Addrs()[:1]
			s.Run(h.ctx)
		}
	}
	for _, m := range h.members {
		h.until("the member has caught up", func() bool { return m.catchUp(h.ctx) == nil })
	}
	return h, s
}

var secondPair = []api.TokenOrder{{Shard: 2}, {Shard: 2}}

func (h *testBoundary) stopAll() {
	for i := range h.members {
		h.stop(i)
	}
}

// The mail that the survivor does not store is not given up. It is delivered when a member has joined again with it.
func TestRecoverWaitsForTheMailOfOtherMembers(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name              string
		more              []api.TokenOrder
		survivor, returns int
	}{
		{name: "on a member of another shard", more: secondPair, survivor: 0, returns: 2},
		{name: "on the witness", more: []api.TokenOrder{{Witness: true}}, survivor: 2, returns: 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			h, s := queueInShape(t, tt.more...)
			h.hasAllKept(tt.survivor)
			h.hasAllKept(tt.returns)
			h.stopAll()
			r, err := recovery.Recover(h.configs[tt.survivor], consent(), quiet)
			if err != nil {
				t.Fatal(err)
			}
			if len(r.Unstored) != 0 {
				t.Errorf("%d messages were marked as lost", len(r.Unstored))
			}
			if r.Elsewhere == 0 {
				t.Error("the report has no mail of other members")
			}
			h.start(tt.survivor)
			survivor := h.members[tt.survivor]
			h.until("the survivor leads", survivor.node.Lease().Valid)
			if n := len(survivor.repair.ListAbsent()); n != r.Elsewhere {
				t.Errorf("a salvage would look for %d contents, want %d", n, r.Elsewhere)
			}

			h.rejoinWithContent(tt.returns)
			h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1"})
			h.audit(s.Ledger)
		})
	}
}

// The mailboxes are lost together with the majority. One request fills them, although it begins before shard 2 is back.
func TestResubmissionAfterRecoverWaitsForTheOtherShard(t *testing.T) {
	h, _ := queueInShape(t, secondPair...)
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1"})
	h.finished()
	for _, i := range []int{0, 2} {
		h.until("the member has caught up", func() bool { return h.members[i].catchUp(h.ctx) == nil })
		h.hasAllKept(i)
	}
	h.stopAll()
	delivered := h.messages()
	mailboxes, _ := filepath.Glob(filepath.Join(h.mail(), "*"))
	for _, dir := range mailboxes {
		if err := os.RemoveAll(dir); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := recovery.Recover(h.configs[0], consent(), quiet); err != nil {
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

// rejoinWithContent lets a member that a recovery has shut out join again, with its old content.
func (h *testBoundary) rejoinWithContent(member int) {
	h.t.Helper()
	old := h.configs[member]
	i := h.configure(func(c *config.Config) { c.Name = old.Name })
	if err := os.CopyFS(h.configs[i].Path(datadir.DirContent), os.DirFS(old.Path(datadir.DirContent))); err != nil {
		h.t.Fatal(err)
	}
	h.joinAs(i, api.TokenOrder{Replace: old.Name})
}

// If no member of a shard comes back, the mail on one of its disks is delivered by a member of another shard.
func TestSalvageDeliversTheMailOfAnotherShard(t *testing.T) {
	h, s := queueInShape(t, secondPair...)
	h.hasAllKept(0)
	h.hasAllKept(2)
	contentOf := map[mail.ID][]byte{}
	v := h.members[2].fsm.View()
	for id, c := range v.MessageContents(mail.ID{}) {
		if r, err := h.members[2].content.Open(c.ID); err == nil {
			contentOf[id], _ = io.ReadAll(r)
			r.Close()
		}
	}
	v.Close()
	h.stopAll()
	if _, err := recovery.Recover(h.configs[0], consent(), quiet); err != nil {
		t.Fatal(err)
	}
	h.start(0)
	survivor := h.members[0]
	h.until("the survivor leads", survivor.node.Lease().Valid)
	for id := range survivor.repair.ListAbsent() {
		if err := survivor.repair.Supply(id, bytes.NewReader(contentOf[id])); err != nil {
			t.Fatal(err)
		}
	}
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1"})
	h.audit(s.Ledger)
}

// A backup does not wait for hosts that are off, and counts their mail as missing.
func TestBackupDoesNotAskAShardThatIsDown(t *testing.T) {
	h, _ := queueInShape(t, append([]api.TokenOrder{{Witness: true}}, secondPair...)...)
	h.hasAllKept(0)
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
		t.Fatalf("the backup lacks %d contents: %v", tail.Absent, err)
	}
	// Only content for which a running member has stood in may have been fetched.
	if n := m.replica.Stats().Pulls - pulls; n > tail.Contents {
		t.Errorf("%d attempts to fetch for the %d contents of the backup", n, tail.Contents)
	}
}

// hasAllKept waits until a member has the content of all messages that it keeps.
func (h *testBoundary) hasAllKept(i int) {
	h.t.Helper()
	at, _ := h.members[i].fsm.Applied()
	h.until("the member has its content", func() bool {
		all, _ := h.members[i].repair.Complete()
		return all >= at
	})
}

func TestBackupOfShardsHasAllUndeliveredMail(t *testing.T) {
	h, s := queueInShape(t, secondPair...)
	h.checkReadsOtherShard()
	var saved bytes.Buffer
	if err := h.members[2].newSaver().Save(h.ctx, &saved); err != nil {
		t.Fatal(err)
	}
	h.stopAll()
	i := h.configure()
	r, err := recovery.Restore(h.configs[i], &saved, recovery.RestoreOrder{}, quiet)
	if err != nil {
		t.Fatal(err)
	}
	if !r.Of.WithoutSafetyNet || r.Counts.Finished != 0 {
		t.Errorf("the backup claims to have delivered mail: %+v", r)
	}
	if r.Unstored != 0 {
		t.Errorf("the content of %d messages is missing", r.Unstored)
	}
	h.start(i)
	h.until("the member leads", h.members[i].node.Lease().Valid)
	v := h.members[i].fsm.View()
	if since := safetynet.HeldSince(v.Tables, safetynet.AllDatabases, r.Of.Time); since != r.Of.Time {
		t.Errorf("the Safety Net claims to reach back to %s, before the backup of %s", since, r.Of.Time)
	}
	v.Close()
	for _, key := range []mail.QueueKey{"", "db/DB1"} {
		h.propose(command.KindQueue, command.QueueChange{Key: key})
	}
	h.audit(s.Ledger)
}

// checkReadsOtherShard checks that the first member can show an administrator a message that the third one has accepted.
func (h *testBoundary) checkReadsOtherShard() {
	t := h.t
	body := []byte("Subject: far\r\n\r\nfrom shard 2\r\n")
	m := h.submit(2, body)
	h.until("the first member knows the message", func() bool { _, ok := h.row(0, m.ID); return ok })
	r, err := host{h.members[0]}.Open(h.ctx, m.Content.ID)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if got, err := io.ReadAll(r); err != nil || !bytes.Equal(got, body) {
		t.Errorf("got %q, %v", got, err)
	}
}

// After a recovery on the witness, m1 joins with an empty disk. Only the old disk of m2 has the mail.
func TestRecoverOnTheWitnessWaitsForTheLastDisk(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		end  func(h *testBoundary)
		want tables.RequestState
	}{
		"it returns":     {func(h *testBoundary) { h.rejoinWithContent(1) }, tables.RequestCompleted},
		"it is replaced": {func(h *testBoundary) { h.rejoinEmpty(1) }, tables.RequestGaps},
		"it is given up": {(*testBoundary).giveUpSecond, tables.RequestGaps},
	} {
		t.Run(name, func(t *testing.T) {
			h, _ := queueInShape(t, api.TokenOrder{Witness: true})
			h.hasAllKept(1)
			h.stopAll()
			if _, err := recovery.Recover(h.configs[2], consent(), quiet); err != nil {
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
			h.ready() // the new member votes only after it has found that no running member has the mail
			h.until("the request has found all mail", func() bool { return request().Scanned })
			if r := request(); !r.Open() || w.repair.CountLost() > 0 {
				t.Fatalf("the request is %s, and %d messages count as lost", r.State, w.repair.CountLost())
			}
			h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1"})
			tt.end(h)
			h.until("the request ends", func() bool { r := request(); return !r.Open() })
			if r := request(); r.State != tt.want {
				t.Errorf("the request is %s, want %s", r.State, tt.want)
			}
			isLost := tt.want == tables.RequestGaps
			h.until("only mail that no disk has counts as lost", func() bool { return w.repair.CountLost() > 0 == isLost })
		})
	}
}

// giveUpSecond does what "mailraft boundary remove m2 --confirm m2" does.
func (h *testBoundary) giveUpSecond() {
	remove := func(consent string) error {
		order := api.MemberOrder{Consent: consent}
		return api.NewClient(h.any().cfg.Socket).Post(h.ctx, "/v1/members/m2/remove", nil, order, new(api.Change))
	}
	if remove("") == nil {
		h.t.Error("m2 was given up without consent")
	}
	if err := remove("m2"); err != nil {
		h.t.Fatal(err)
	}
}

// rejoinEmpty replaces a member by one with an empty disk.
func (h *testBoundary) rejoinEmpty(member int) {
	h.t.Helper()
	name := h.configs[member].Name
	h.joinAs(h.configure(func(c *config.Config) { c.Name = name }), api.TokenOrder{Replace: name})
}
