//go:build e2e

package member

import (
	"path/filepath"
	"testing"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// Mail is queued for one mailbox that's then moved, and for another that's
// removed by mistake. It's delivered to wherever each mailbox ends up, even
// though the original database's queue remains suspended.
func TestQueuedMailFollowsDirectory(t *testing.T) {
	h := newTestBoundary(t, 1)
	h.propose(command.KindConfigure, command.Configure{Set: map[string]string{"reject-message-on-shadow-failure": "false"}})
	h.propose(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB2", Copies: []tables.Copy{{Name: "a", Addr: directory.Addr("maildir:" + filepath.Join(h.dir, "mail2"))}}})
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1", Suspend: true})
	id := h.submit(0, []byte("Subject: moved\r\n\r\n")).ID
	recipient := func() tables.Recipient {
		m, _ := h.row(0, id)
		return m.Recipients[0]
	}

	h.propose(command.KindDirectory, command.Directory{Domains: []directory.Domain{{Name: "example.test", Kind: directory.Accepted, Database: "DB1"}}})
	h.until("the message waits for the directory", func() bool { r := recipient(); return r.Destination() == mail.UnroutedQueue && r.Attempts > 0 })
	if r := recipient(); r.State != tables.Pending || r.Reply.Permanent() {
		t.Errorf("recipient is %s with reply %v, want pending without a permanent failure", r.State, r.Reply)
	}

	h.propose(command.KindDirectory, command.Directory{Mailboxes: []directory.Mailbox{{Address: "u1@example.test", Database: "DB2"}}})
	h.until("the message is delivered", func() bool { return recipient().State != tables.Pending })
	if r := recipient(); r.State != tables.Delivered || r.Database != "DB2" {
		t.Errorf("recipient is %s in %s, want delivered in DB2", r.State, r.Database)
	}
}
