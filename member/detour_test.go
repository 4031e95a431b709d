package member

import (
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/go-hclog"

	"mailraft/admin/api"
	"mailraft/deliver/mailbox"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/member/config"
)

// awaitDelivery waits for a message to finish and returns its row.
func (h *testBoundary) awaitDelivery(m *tables.Message) *tables.Message {
	h.t.Helper()
	id := m.ID
	h.until("the message is finished", func() (ok bool) {
		m, ok = h.row(0, id)
		return ok && !m.Active()
	})
	if state := m.Recipients[0].State; state != tables.Delivered {
		h.t.Fatalf("recipient state = %v, want Delivered", state)
	}
	return m
}

func hasNotice(m *Member, text string) bool {
	return slices.ContainsFunc(m.localReport().Notices, func(n api.Notice) bool { return strings.Contains(n.Text, text) })
}

func TestOthersDeliverWhatOneMemberCannot(t *testing.T) {
	h := newTestBoundary(t, 2, func(c *config.Config) {
		if c.Name == "m2" {
			c.Deliver.SourceAddresses = []string{"192.0.2.99"} // not on this host, so m2 can't connect
		}
	})
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := mailbox.New(mailbox.Options{Dir: t.TempDir(), Host: "mbx.example.test", Logger: hclog.NewNullLogger()})
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() { listener.Close() })
	addr := "lmtp://" + listener.Addr().String()
	h.propose(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB2", Copies: []tables.Copy{{Name: "a", Addr: directory.Addr(addr)}}})
	domain := directory.Domain{Name: "two.test", Kind: directory.Accepted, AnyMailbox: true, Database: "DB2"}
	h.propose(command.KindDirectory, command.Directory{Domains: []directory.Domain{domain}})
	first, second := h.members[0], h.members[1]
	body := []byte("Subject: test\r\n\r\nbody\r\n")

	if m := h.awaitDelivery(h.submit(1, body, "u@two.test")); m.Primary != first.id.ID {
		t.Error("mail for DB2 wasn't delivered by m1")
	}
	if first.fsm.Settings().Member(first.id.ID).HandOverNumber == 0 {
		t.Error("m1 delivered while an earlier process's HandOver could still be committed")
	}
	h.until("m2 names the destination", func() bool { return hasNotice(second, "cannot connect to DB2") })
	if slices.ContainsFunc(second.localReport().Out, func(f api.Outflow) bool { return f.Queue == "db/DB2" }) {
		t.Error("m2 reports DB2 as down, although its mail is being delivered")
	}
	if second.queue.HasDetour("lmtp://127.0.0.1:1") {
		t.Error("got a detour for a destination that no member can reach")
	}
	if second.queue.HasDetour(directory.Addr("maildir:" + h.mail())) {
		t.Error("got a detour for a destination that the member can reach itself")
	}

	// Make it look as if m2 was killed three times during the same delivery.
	h.stop(1)
	counts := []byte(`{"` + mail.NewID(1, 1, 0).String() + `":3}`)
	if err := os.WriteFile(filepath.Join(h.configs[1].Dir, "interrupted"), counts, 0o600); err != nil {
		t.Fatal(err)
	}
	h.start(1)
	h.ready()
	if !hasNotice(h.members[1], "keeps restarting") {
		t.Error("m2 didn't report its restart loop")
	}
	h.until("m1 delivers the mail that m2 accepts", func() bool {
		return h.awaitDelivery(h.submit(1, body)).Primary == first.id.ID
	})
}

func TestDestinationIsUpAfterDetourEnds(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for several detour checks")
	}
	h := newTestBoundary(t, 2, func(c *config.Config) {
		if c.Name == "m2" {
			c.Deliver.SourceAddresses = []string{"127.0.0.2"}
		}
	})
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	wall := &firewall{Listener: listener, blocked: "127.0.0.2"}
	server := mailbox.New(mailbox.Options{Dir: t.TempDir(), Host: "mbx.example.test", Logger: hclog.NewNullLogger()})
	go func() { _ = server.Serve(wall) }()
	t.Cleanup(func() { listener.Close() })
	copies := []tables.Copy{{Name: "a", Addr: directory.Addr("lmtp://" + listener.Addr().String())}}
	h.propose(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB2", Copies: copies})
	domain := directory.Domain{Name: "two.test", Kind: directory.Accepted, AnyMailbox: true, Database: "DB2"}
	h.propose(command.KindDirectory, command.Directory{Domains: []directory.Domain{domain}})

	second := h.members[1]
	h.awaitDelivery(h.submit(1, []byte("Subject: test\r\n\r\nbody\r\n"), "u@two.test"))
	h.until("m2 reports the detour", func() bool { return hasNotice(second, "cannot connect to DB2") })
	wall.isOpen.Store(true)
	h.until("the detour ends", func() bool { return !hasNotice(second, "cannot connect to DB2") })
	if out := second.localReport().Out; slices.ContainsFunc(out, func(f api.Outflow) bool { return f.State == api.FlowDown }) {
		t.Errorf("m2 reports DB2 as down: %+v", out)
	}
}

// firewall drops connections from one IP address until it's opened.
type firewall struct {
	net.Listener
	blocked string
	isOpen  atomic.Bool
}

func (f *firewall) Accept() (net.Conn, error) {
	for {
		c, err := f.Listener.Accept()
		if err != nil || f.isOpen.Load() || c.RemoteAddr().(*net.TCPAddr).IP.String() != f.blocked {
			return c, err
		}
		c.Close()
	}
}
