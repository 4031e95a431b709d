//go:build e2e

package member

import (
	"bufio"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"

	"mailraft/deliver/callout"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/member/queue"
)

// mailboxes is an LMTP server that accepts a set of known recipients but
// doesn't store mail.
type mailboxes struct {
	net.Listener
	mu          sync.Mutex
	known       string // space-separated local parts
	connections []net.Conn
}

func newMailboxes(t *testing.T, known string) *mailboxes {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &mailboxes{Listener: l, known: known}
	t.Cleanup(s.stop)
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			s.mu.Lock()
			s.connections = append(s.connections, c)
			s.mu.Unlock()
			go s.serve(c)
		}
	}()
	return s
}

// stop closes the server and its connections.
func (s *mailboxes) stop() {
	s.Listener.Close()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.connections {
		c.Close()
	}
}

func (s *mailboxes) serve(c net.Conn) {
	defer c.Close()
	fmt.Fprint(c, "220 ready\r\n")
	for in := bufio.NewScanner(c); in.Scan(); {
		verb, rest, _ := strings.Cut(in.Text(), " ")
		reply := "250 2.0.0 ok"
		switch verb {
		case "RCPT":
			user, _, _ := strings.Cut(strings.TrimPrefix(rest, "TO:<"), "@")
			user, _, _ = strings.Cut(user, "+")
			if !s.knows(user) {
				reply = "550 5.1.1 unknown user"
			}
		case "DATA":
			fmt.Fprint(c, "354 go on\r\n")
			for in.Scan() && in.Text() != "." {
			}
		case "QUIT":
			fmt.Fprint(c, "221 2.0.0 bye\r\n")
			return
		}
		fmt.Fprint(c, reply+"\r\n")
	}
}

func (s *mailboxes) knows(user string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return strings.Contains(" "+s.known+" ", " "+user+" ")
}

func (s *mailboxes) set(known string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.known = known
}

// The mailbox server decides which recipients exist. Members share what they
// learn, and still know it when the server is down or is replaced by one with
// no users.
func TestMailboxServerKnowsRecipients(t *testing.T) {
	h := newTestBoundary(t, 2)
	server := newMailboxes(t, "anna bob")
	h.propose(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB2", Verify: new(true), Copies: []tables.Copy{{Name: "a", Addr: directory.Addr("lmtp://" + server.Addr().String())}}})
	h.propose(command.KindDirectory, command.Directory{
		Domains:   []directory.Domain{{Name: "asked.test", Kind: directory.Accepted, Database: "DB2"}, {Name: "new.test", Kind: directory.Accepted, Database: "DB2"}},
		Mailboxes: []directory.Mailbox{{Address: "listed@asked.test", Database: "DB2"}}})
	want := func(i int, address string, code int) {
		t.Helper()
		if got := h.rcpt(i, address); got != code {
			t.Errorf("member %d, %s: got %d, want %d", i, address, got, code)
		}
	}
	if err := h.members[0].recipientVerifier.Check(t.Context(), directory.Addr("lmtp://"+server.Addr().String()), "asked.test"); err != nil {
		t.Error(err)
	}
	wantAfterRetries := func(address string, code int) { // the member replies 450 if the mailbox server is slow
		t.Helper()
		got := 0
		h.until("the mailbox server answers", func() bool { got = h.rcpt(0, address); return got/100 != 4 })
		if got != code {
			t.Errorf("%s: got %d, want %d", address, got, code)
		}
	}
	wantAfterRetries("Anna@asked.test", 250)
	wantAfterRetries("anna+lists@asked.test", 250)
	wantAfterRetries("nobody@asked.test", 550)
	want(0, "listed@asked.test", 250)
	h.until("the other member knows anna, also with a detail", func() bool {
		v := h.members[1].fsm.View()
		defer v.Close()
		_, isKnown := v.KnownRecipient("anna@asked.test")
		_, isDetailKnown := v.KnownRecipient("anna+@asked.test")
		return isKnown && isDetailKnown
	})

	server.stop()
	want(1, "anna@asked.test", 250)
	want(1, "bob@asked.test", 450)

	empty := newMailboxes(t, "")
	h.propose(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB2", Copies: []tables.Copy{{Name: "a", Addr: directory.Addr("lmtp://" + empty.Addr().String())}}})
	want(1, "anna@asked.test", 250) // and the cached result is refreshed
	h.until("a member says that anna is refused", func() bool { return h.rcpt(1, "anna@asked.test") == 450 })
	// The server has lost its users, so no member knows whether bob exists.
	h.until("a member does not believe that server", func() bool { return h.rcpt(1, "bob@asked.test") == 450 })
	want(1, "first@new.test", 450) // also in a domain without known recipients

	// Without the other member, this one can't tell whether the recipient has been
	// added to the directory.
	server = newMailboxes(t, "anna")
	copies := []tables.Copy{{Name: "a", Addr: directory.Addr("lmtp://" + server.Addr().String())}}
	moved := h.propose(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB2", Copies: copies})
	// If it asked the empty server instead, it would doubt the rejection for an hour.
	if err := h.members[1].WaitApplied(h.ctx, moved.Index); err != nil {
		t.Fatal(err)
	}
	h.until("the server rejects a recipient", func() bool { return h.rcpt(1, "nobody@asked.test") == 550 })
	h.stop(0)
	m := h.members[1]
	h.until("the lease is over", func() bool { return !m.node.Lease().Valid() })
	err := queue.Directory{Queue: m.queue, Verifier: m.recipientVerifier}.Verify(h.ctx, mail.Address{Local: "nobody", Domain: "asked.test"}, false, mail.Client{})
	if err == nil || err.Error() != reply.DirectoryStale.Reply().String() {
		t.Errorf("without a quorum: got %v, want %v", err, reply.DirectoryStale.Reply())
	}
}

// Mail is deferred while a mailbox server rejects everyone, even for mailboxes
// that are in the directory.
func TestMailDoesNotBounceWhileServerHasLostItsUsers(t *testing.T) {
	h := newTestBoundary(t, 2)
	server := newMailboxes(t, "anna")
	h.propose(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB2", Copies: []tables.Copy{{Name: "a", Addr: directory.Addr("lmtp://" + server.Addr().String())}}})
	h.propose(command.KindDirectory, command.Directory{
		Domains:   []directory.Domain{{Name: "listed.test", Kind: directory.Accepted, Database: "DB2"}},
		Mailboxes: []directory.Mailbox{{Address: "anna@listed.test"}, {Address: "bob@listed.test"}, {Address: "carl@listed.test"}}})
	// deliver accepts a message and returns the state of its recipient after the first attempt.
	deliver := func(to string) (r tables.Recipient) {
		t.Helper()
		m := h.submit(0, []byte("Subject: hello\r\n\r\nhello\r\n"), to)
		h.until("an attempt to deliver it", func() bool {
			now, ok := h.row(0, m.ID)
			if ok {
				r = now.Recipients[0]
			}
			return ok && r.Reply != nil
		})
		return r
	}
	if r := deliver("anna@listed.test"); r.State != tables.Delivered {
		t.Fatalf("anna: %+v", r)
	}
	others := h.members[0].queue.FindOtherRecipients(callout.Recipient{Address: "bob@listed.test", Destination: "DB2"}, 4)
	if fmt.Sprint(others) != "[anna@listed.test]" {
		t.Errorf("other recipients: %v", others)
	}
	if recent := h.members[0].queue.RecentRecipients("DB2"); fmt.Sprint(recent) != "[anna@listed.test]" {
		t.Errorf("recent recipients: %v", recent)
	}
	server.set("")
	for _, to := range []string{"anna@listed.test", "bob@listed.test"} {
		if r := deliver(to); r.State != tables.Pending {
			t.Errorf("%s, while the server has no users: got %+v, want Pending", to, r)
		}
	}
	server.set("anna")
	if r := deliver("carl@listed.test"); r.State != tables.Failed {
		t.Errorf("nonexistent user carl: got %+v, want Failed", r)
	}
}

// A server that rejects all known recipients may have lost its users, so its
// rejection of a new one can't be trusted either.
func TestRejectedRecipientsServeAsControlsIfThereAreNoOthers(t *testing.T) {
	h := newTestBoundary(t, 1)
	h.propose(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB2", Verify: new(true), Copies: []tables.Copy{{Name: "a", Addr: "lmtp://127.0.0.1:9"}}})
	h.propose(command.KindDirectory, command.Directory{Domains: []directory.Domain{
		{Name: "asked.test", Kind: directory.Accepted, Database: "DB2"}, {Name: "other.test", Kind: directory.Accepted, Database: "DB2"}}})
	h.propose(command.KindRecipients, command.RecipientAnswers{Answers: []command.RecipientAnswer{{Address: "anna@asked.test"}}})
	h.propose(command.KindRecipients, command.RecipientAnswers{Answers: []command.RecipientAnswer{{Address: "anna@asked.test", Rejection: "550 5.1.1 unknown"}}})
	want := func(address, want string) {
		t.Helper()
		a, err := mail.ParseAddress(address)
		if err != nil {
			t.Fatal(err)
		}
		r, _ := h.members[0].queue.LookupRecipient(a)
		if got := fmt.Sprint(h.members[0].queue.FindOtherRecipients(r, 4)); got != want {
			t.Errorf("for %s: got %s, want %s", address, got, want)
		}
	}
	want("new@asked.test", "[anna@asked.test]")
	want("new@other.test", "[anna@asked.test]")
	want("anna@asked.test", "[]")
	h.propose(command.KindRecipients, command.RecipientAnswers{Answers: []command.RecipientAnswer{{Address: "bob@asked.test"}}})
	want("new@asked.test", "[bob@asked.test]")
	want("new@other.test", "[bob@asked.test]")
	want("anna@asked.test", "[bob@asked.test]")
	want("bob@asked.test", "[]") // otherwise, recipients that were removed one after another would never be forgotten

	// Another domain may have a user database of its own, so it can't vouch for a new recipient.
	h.propose(command.KindRecipients, command.RecipientAnswers{Answers: []command.RecipientAnswer{
		{Address: "bob@asked.test", Rejection: "550 5.1.1 unknown"}, {Address: "cy@other.test"}}})
	want("new@asked.test", "[anna@asked.test bob@asked.test]")
	want("anna@asked.test", "[cy@other.test]")
}
