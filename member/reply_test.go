package member

import (
	"errors"
	"testing"

	"mailraft/fsm/command"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// Each reason for not accepting mail has its own reply.
func TestReplies(t *testing.T) {
	h := newTestBoundary(t, 3)
	m := h.members[0]
	same := func(got error, want *mail.Reply) bool {
		var r *mail.Reply
		return errors.As(got, &r) && *r == *want
	}
	is := func(what string, got error, want *reply.Entry) {
		t.Helper()
		if !same(got, want.Reply()) {
			t.Errorf("%s: %v, want %v", what, got, want.Reply())
		}
	}
	h.until("members are known by their names in mail", func() bool { return m.isMemberHost("M2.example.test") && m.isMemberHost(m.cfg.Hostname) })
	if m.isMemberHost("m2.example.org") || m.isMemberHost("") {
		t.Error("isMemberHost = true for a host that isn't a member")
	}

	h.propose(command.KindConfigure, command.Configure{Set: map[string]string{"shadow-redundancy-enabled": "false", "commit-timeout": "5s"}})
	h.propose(command.KindDrain, command.Drain{Member: m.id.ID})
	h.until("it is drained", func() bool { return same(m.queue.Ready(), reply.NotAccepting.Reply()) })
	h.propose(command.KindDrain, command.Drain{Member: m.id.ID, Undrain: true})
	h.ready()

	h.stop(1)
	h.stop(2)
	h.until("the lease is over", func() bool { return !m.node.Lease().Valid() })
	is("cut off", m.queue.Ready(), reply.NoLease)
	is("a recipient that may be new", m.queue.Verify(h.ctx, mail.Address{Local: "u", Domain: "elsewhere.example"}, false), reply.DirectoryStale)
	u, err := m.queue.Begin(h.ctx, mail.Client{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := u.Write([]byte("x\r\n")); err != nil {
		t.Fatal(err)
	}
	_, err = u.Commit(h.ctx, mail.Submission{Envelope: mail.Envelope{Recipients: []string{"u1@example.test"}}})
	is("whole, and no quorum", err, reply.CommitTimeout)

	m.queue.RejectNew()
	is("stopping", m.queue.Ready(), reply.ShuttingDown)
}
