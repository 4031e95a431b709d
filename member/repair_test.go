//go:build e2e

package member

import (
	"testing"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/member/config"
	"mailraft/member/queue"
)

// A new member becomes a voter as soon as it has the content of all undelivered
// mail. Its Safety Net content follows later (slowly, in this test), and the
// state doesn't show the member as complete until then.
func TestNewMemberVotesBeforeItsSafetyNetIsFilled(t *testing.T) {
	h := newTestBoundary(t, 3)
	h.send(30)
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1", Suspend: true})
	first := h.members[0]
	var waiting []mail.ID
	for range 5 {
		u, err := first.queue.Begin(h.ctx, mail.Client{})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := u.Write(make([]byte, 100_000)); err != nil {
			t.Fatal(err)
		}
		id, err := u.Commit(h.ctx, mail.Submission{Envelope: mail.Envelope{Recipients: []string{"u1@example.test"}}})
		if err != nil {
			t.Fatal(err)
		}
		waiting = append(waiting, id)
	}
	i := h.configure(func(c *config.Config) { c.Content.RefillRate = "1KiB" })
	h.join(i)
	m := h.members[i]
	h.until("it votes", func() bool { return first.fsm.Settings().IsVoter(m.id.ID) })
	v := m.fsm.View()
	defer v.Close()
	for _, id := range waiting {
		row, ok := v.Message(id)
		if !ok {
			t.Fatalf("no row %s", id)
		}
		if _, ok := m.content.Stat(row.Content.ID); !ok {
			t.Errorf("the content of %s is missing", id)
		}
	}
	var row tables.Member
	h.until("the state shows that it has the content of active messages", func() bool {
		row = *m.fsm.Settings().Member(m.id.ID)
		return row.CompleteActive >= waiting[4].Index()
	})
	if n := len(queue.NewHolders(m.id.ID, m.fsm).Peers()); n != 3 {
		t.Errorf("got %d peers, want 3", n)
	}
	before := queue.NewHolders(99, first.fsm) // a member that hasn't applied its own join yet
	if ps := before.Peers(); len(ps) != 0 {
		t.Errorf("member that hasn't applied its own join has peers %v, want none", ps)
	}
	if s := m.repair.Progress(); s.Missing == 0 || row.Complete >= waiting[0].Index() {
		t.Errorf("%d blobs are missing, but the state shows the member as complete up to %d", s.Missing, row.Complete)
	}
}
