package member

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"mailraft/admin/api"
	"mailraft/cluster/repair"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"
	"mailraft/member/config"
)

// Member removal relies on this response, so missing content must never be
// reported as stored.
func TestMemberListsMissingContent(t *testing.T) {
	h := newTestBoundary(t, 2)
	h.send(1)
	h.awaitFinished()
	m := h.members[0]
	unknown := mail.ContentID{1}
	asked := []mail.ContentID{unknown}
	v := m.fsm.View()
	for _, c := range v.Placements(mail.ID{}) {
		asked = append(asked, c.ID)
	}
	v.Close()
	missing, err := repair.MissingContentMethod.Call(h.ctx, m.caller, h.members[1].id.ID.Contact(h.members[1].id.Addr), asked)
	if err != nil || len(asked) < 2 || !slices.Equal(missing, []mail.ContentID{unknown}) {
		t.Errorf("%v of %v are missing (%v), want only the first one", missing, asked, err)
	}
}

func TestFollowerRequestsLeadership(t *testing.T) {
	h := newTestBoundary(t, 2)
	h.until("a follower has become the leader", func() bool {
		follower := h.members[0]
		if leader, _ := follower.node.Leader(); leader == follower.id.ID {
			follower = h.members[1]
		}
		leader, err := follower.TransferLeader(h.ctx, follower.id.ID)
		return err == nil && leader == follower.id.ID
	})
}

func TestAlertIsForwardedToMemberThatCanSend(t *testing.T) {
	file := filepath.Join(t.TempDir(), "alert")
	h := newTestBoundary(t, 2, func(c *config.Config) {
		if c.Name == "m2" {
			c.AlertCommand = phrase.ShellCommand("tee", file)
		}
	})
	msg := &api.AlertMessage{Text: "Postfix is down"}
	h.until("m2 has sent the alert", func() bool { return h.members[0].forwardAlert(h.ctx, msg) })
	if text, err := os.ReadFile(file); string(text) != msg.Text {
		t.Errorf("the command received %q, %v", text, err)
	}
	if h.members[1].forwardAlert(h.ctx, msg) {
		t.Error("m1 has no destination, but claims to have sent the alert")
	}
}
