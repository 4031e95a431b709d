//go:build e2e

package member

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/emersion/go-sasl"
	"github.com/emersion/go-smtp"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/deliver"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/member/config"
)

// loginServer is a smart host that only accepts the password "right".
type loginServer struct {
	addr             string
	logins, failures atomic.Int32
}

func (*loginServer) AuthMechanisms() []string             { return []string{sasl.Plain} }
func (*loginServer) Mail(string, *smtp.MailOptions) error { return nil }
func (*loginServer) Rcpt(string, *smtp.RcptOptions) error { return nil }
func (*loginServer) Data(r io.Reader) error               { _, err := io.ReadAll(r); return err }
func (*loginServer) Reset()                               {}
func (*loginServer) Logout() error                        { return nil }

func (s *loginServer) Auth(string) (sasl.Server, error) {
	return sasl.NewPlainServer(func(_, _, password string) error {
		s.logins.Add(1)
		if password != "right" {
			s.failures.Add(1)
			return smtp.ErrAuthFailed
		}
		return nil
	}), nil
}

// newLoginBoundary starts a member for each password, and routes far.test to a loginServer.
func newLoginBoundary(t *testing.T, passwords ...string) (*testBoundary, *loginServer) {
	dir := t.TempDir()
	cert, err := tls.LoadX509KeyPair(writeCertificate(t, dir))
	if err != nil {
		t.Fatal(err)
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &loginServer{addr: "smtp://" + listener.Addr().String()}
	server := smtp.NewServer(smtp.BackendFunc(func(*smtp.Conn) (smtp.Session, error) { return s, nil }))
	server.TLSConfig = &tls.Config{Certificates: []tls.Certificate{cert}}
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() { server.Close() })

	h := newTestBoundary(t, len(passwords), func(c *config.Config) {
		credential := config.Credential{Hosts: []string{"127.0.0.1"}, User: "relay", PasswordFile: filepath.Join(dir, c.Name)}
		credential.CheckHostFile = true
		c.Deliver.Credentials = map[string]config.Credential{"isp": credential}
	})
	for i, password := range passwords {
		h.setPassword(i, password)
	}
	hop := directory.NextHop{Address: directory.Addr(s.addr), TLS: directory.TLSRequired, Credential: "isp"}
	h.propose(command.KindNextHop, command.NextHops{Put: []directory.NextHop{hop}})
	domain := directory.Domain{Name: "far.test", Kind: directory.Relay, NextHop: directory.Addr(s.addr)}
	h.propose(command.KindDirectory, command.Directory{Domains: []directory.Domain{domain}})
	h.sameState()
	return h, s
}

func (h *testBoundary) setPassword(i int, password string) {
	h.writeConfig(h.configs[i].Deliver.Credentials["isp"].PasswordFile, password)
}

func (h *testBoundary) awaitRelayedBy(i int, m *tables.Message) {
	h.t.Helper()
	id := m.ID
	h.until("the message is finished", func() (ok bool) {
		m, ok = h.row(0, id)
		return ok && !m.Active()
	})
	moves := tables.Count(m.Events, func(e tables.Event) bool { return e.Kind == tables.EventTakeover })
	if state := m.Recipients[0].State; state != tables.Relayed || m.Primary != h.members[i].id.ID || moves != 1 {
		h.t.Fatalf("the message is %v by %v after %d moves, want it relayed by member %d after one", state, m.Primary, moves, i)
	}
}

// No member has logged in before, and only m3 is able to.
func TestMailIsHandedToMemberThatCanLogIn(t *testing.T) {
	h, s := newLoginBoundary(t, "wrong", "wrong", "right")
	first := h.members[0]
	h.awaitRelayedBy(2, h.submit(0, []byte("Subject: test\r\n\r\nbody\r\n"), "u@far.test"))
	if !hasNotice(first, "cannot log in to "+s.addr) {
		t.Errorf("m1 didn't report its login: %+v", first.localReport().Notices)
	}

	var failed []string
	for _, r := range first.testLogins(t.Context(), directory.Addr(s.addr)) {
		if strings.Contains(r.Error, "535") {
			failed = append(failed, r.Member)
		} else if !strings.HasPrefix(r.Session, "logged in as relay") {
			t.Errorf("got result %+v", r)
		}
	}
	if !slices.Equal(failed, []string{"m1", "m2"}) {
		t.Errorf("the login test failed on %v, want m1 and m2", failed)
	}

	h.setPassword(0, "right")
	h.until("m1 no longer reports its login", func() bool { return !hasNotice(first, "cannot log in") })
	if out := first.localReport().Out; slices.ContainsFunc(out, func(f api.Outflow) bool { return f.State == api.FlowDown }) {
		t.Errorf("m1 reports the smart host as down: %+v", out)
	}
}

func TestMailStaysIfNoMemberCanLogIn(t *testing.T) {
	h, s := newLoginBoundary(t, "wrong", "wrong", "wrong")
	first := h.members[0]
	m := h.submit(0, []byte("Subject: test\r\n\r\nbody\r\n"), "u@far.test")
	h.until("m1 has failed to log in", func() bool { return first.outgoing.LoginFailure(directory.Addr(s.addr)) != nil })
	for range 20 {
		if first.queue.HasDetour(directory.Addr(s.addr)) {
			t.Fatal("got a detour")
		}
	}
	// Each of the other members tries once. The rest are m1's deliveries.
	if n := s.failures.Load(); n > 5 {
		t.Errorf("%d failed logins", n)
	}

	h.setPassword(1, "right")
	h.awaitRelayedBy(1, m)
}

func TestUnusableCredentialIsReportedWithoutMail(t *testing.T) {
	h, s := newLoginBoundary(t, "wrong")
	domain := directory.Domain{Name: "other.test", Kind: directory.Relay, NextHop: "smtp://relay.test:587"}
	h.propose(command.KindDirectory, command.Directory{Domains: []directory.Domain{domain}})
	for want, hop := range map[string]directory.NextHop{
		"[deliver.credential.other] is missing":    {Address: "smtp://relay.test:587", Credential: "other"},
		"relay.test:587 is not listed under hosts": {Address: "smtp://relay.test:587", Credential: "isp"},
		"": {Address: "smtp://relay.test:587"},
	} {
		h.propose(command.KindNextHop, command.NextHops{Put: []directory.NextHop{hop}})
		h.sameState()
		if got := fmt.Sprint(h.members[0].credentialNotices()); !strings.Contains(got, want) || want == "" && got != "[]" {
			t.Errorf("got notices %q, want %q", got, want)
		}
		notices := fmt.Sprint(h.members[0].localReport().Notices)
		if strings.Contains(notices, "next-hop test smtp://relay.test:587") != (want != "") || h.faults() != "" {
			t.Errorf("%q: got the wrong advice in %s and %q", want, notices, h.faults())
		}
	}
	if n := s.logins.Load(); n > 0 {
		t.Errorf("%d logins without mail", n)
	}
}

func TestUnusableCredentialOfUnusedNextHopIsNotReported(t *testing.T) {
	h, _ := newLoginBoundary(t, "right")
	h.propose(command.KindNextHop, command.NextHops{Put: []directory.NextHop{{Address: "smtp://old.test:587", Credential: "isp"}}})
	h.sameState()
	if got := h.members[0].credentialNotices(); len(got) > 0 {
		t.Errorf("got notices %q", got)
	}
}

func TestNextHopIsInUse(t *testing.T) {
	const old, current = "smtp://old.test:587", "smtp://current.test:587"
	hop := directory.NextHop{Address: old, Credential: "isp"}
	route := func(b *admintest.Boundary, addr directory.Addr, routes ...directory.SenderRoute) {
		domain := directory.Domain{Name: directory.DefaultRoute, Kind: directory.Relay, NextHop: addr, SenderRoutes: routes}
		b.Must(command.KindDirectory, command.Directory{Domains: []directory.Domain{domain}})
	}

	for name, use := range map[string]func(b *admintest.Boundary){
		"route": func(b *admintest.Boundary) { route(b, old) },
		"sender route": func(b *admintest.Boundary) {
			route(b, current, directory.SenderRoute{Sender: "@news.test", NextHop: old})
		},
		"fallback": func(b *admintest.Boundary) {
			b.Must(command.KindNextHop, command.NextHops{Put: []directory.NextHop{{Address: current, Fallback: old}}})
		},
		"notification-next-hop": func(b *admintest.Boundary) {
			b.Must(command.KindConfigure, command.Configure{Set: map[string]string{"notification-next-hop": old}})
		},
		"database copy": func(b *admintest.Boundary) {
			b.Must(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB2", Copies: []tables.Copy{{Name: "a", Addr: old}}})
		},
		"queued mail": func(b *admintest.Boundary) {
			domain := directory.Domain{Name: "far.test", Kind: directory.Relay, NextHop: old}
			b.Must(command.KindDirectory, command.Directory{Domains: []directory.Domain{domain}})
			b.Accept(1, "app@example.test", 100, "u@far.test")
			domain.NextHop = current
			b.Must(command.KindDirectory, command.Directory{Domains: []directory.Domain{domain}})
		},
	} {
		b := admintest.New(t)
		b.Must(command.KindNextHop, command.NextHops{Put: []directory.NextHop{hop}})
		route(b, current)
		before := b.View()
		use(b)
		after := b.View()
		if was, is := isInUse(before, hop), isInUse(after, hop); was || !is {
			t.Errorf("%s: in use before: %t, after: %t", name, was, is)
		}
		before.Close()
		after.Close()
	}
}

func TestPasswordForAnotherHostIsNotSent(t *testing.T) {
	h, s := newLoginBoundary(t, "right")
	h.propose(command.KindConfigure, command.Configure{Set: map[string]string{"reject-message-on-shadow-failure": "false"}})
	hostFile := filepath.Join(filepath.Dir(h.configs[0].Deliver.Credentials["isp"].PasswordFile), "host")
	h.writeConfig(hostFile, "other.test\n")
	m := h.submit(0, []byte("Subject: test\r\n\r\nbody\r\n"), "u@far.test")
	h.until("a delivery has failed for a lasting reason", func() bool {
		return slices.ContainsFunc(h.members[0].deliverer.Destinations(), func(d deliver.DestinationStatus) bool { return d.LoginRejected })
	})
	h.awaitSettingsProblem(0, "is for another server")
	if row, _ := h.row(0, m.ID); !row.Active() || s.logins.Load() > 0 {
		t.Fatalf("the message is %v after %d logins, want it queued after none", row.Recipients[0].State, s.logins.Load())
	}

	h.writeConfig(hostFile, "127.0.0.1\n")
	h.until("the message is relayed", func() bool {
		row, _ := h.row(0, m.ID)
		return row.Recipients[0].State == tables.Relayed
	})
}

func TestWitnessOnlyNeedsCredentialsForAlerts(t *testing.T) {
	h, s := newLoginBoundary(t, "right", "right")
	w := h.addWitness(func(c *config.Config) { c.Deliver.Credentials = nil })
	const alertHop = "smtp://alerts.test:25"
	domain := directory.Domain{Name: "ops.test", Kind: directory.Relay, NextHop: alertHop}
	h.propose(command.KindDirectory, command.Directory{Domains: []directory.Domain{domain}})

	for _, tt := range []struct {
		alertAddress, fallback string
		isNeeded               bool
	}{{"", "", false}, {"a@far.test", "", true}, {"a@ops.test", "", false}, {"a@ops.test", s.addr, true}} {
		h.propose(command.KindNextHop, command.NextHops{Put: []directory.NextHop{{Address: alertHop, Fallback: directory.Addr(tt.fallback)}}})
		h.propose(command.KindConfigure, command.Configure{Set: map[string]string{"alert-address": tt.alertAddress}})
		if result := w.testLogin(t.Context(), directory.Addr(s.addr)); (result.Error != "") != tt.isNeeded {
			t.Errorf("%+v: got result %+v", tt, result)
		}
		if got := w.credentialNotices(); (len(got) > 0) != tt.isNeeded {
			t.Errorf("%+v: got notices %q", tt, got)
		}
	}
}
