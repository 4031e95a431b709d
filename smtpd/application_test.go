package smtpd

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/limit"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/smtpd/milter"
	"mailraft/smtpd/users"
)

// policyUsers accepts any login, and grants it the senders that queue.All lists.
type policyUsers struct{ *queue }

func (p policyUsers) Authenticate(_ context.Context, l users.Login) (users.User, error) {
	if i := slices.IndexFunc(p.All(), func(u users.User) bool { return u.Name == l.Name }); i >= 0 {
		return p.All()[i], nil
	}
	return users.User{Name: l.Name}, nil
}

// policyClient describes how a client on loopback connects, and the listener it uses.
type policyClient struct {
	login, certificate, rewrite, filter string // filter is a fakeMilter's action
	relay, forward, check               bool   // relay-networks, XFORWARD and sender-login-check
}

type policyServer struct {
	*Server
	t        *testing.T
	client   policyClient
	queue    queue
	addr     string
	declared atomic.Value
}

func (c policyClient) serve(t *testing.T, limits Limits, declared ...directory.Application) *policyServer {
	s := &policyServer{t: t, client: c}
	s.declared.Store(declared)
	cfg := testConfig(&s.queue)
	cfg.Users, cfg.Limits = policyUsers{&s.queue}, limits
	cfg.Applications = func() []directory.Application { return s.declared.Load().([]directory.Application) }
	cfg.IsOwnAddress = func(user, a mail.Address) bool { return withoutDetail(a) == user && a.Local != "app+taken" }

	l := Listener{TLS: TLSImplicit, Certificate: serverTLS, Auth: AuthMay, SenderCheck: c.check, RewriteSender: c.rewrite}
	l.RelayClient = func(tls.ConnectionState) (string, bool) { return c.certificate, c.certificate != "" }
	if c.relay || c.forward {
		l.RelayNetworks = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	}
	if c.filter != "" {
		m := newFakeMilter(t, 0)
		m.mu.Lock()
		m.rules = []rule{{stage: "end", do: c.filter}}
		m.mu.Unlock()
		l.Milters = []*milter.Filter{m.filter()}
	}

	server, addrs := serve(t, cfg, l)
	s.Server, s.addr = server, addrs[0]
	return s
}

// connect returns a new session, or nil if the server refuses it.
func (s *policyServer) connect() *peer {
	p := dialRaw(s.t, s.addr).secure()
	if !strings.HasPrefix(p.reply(), "220") {
		return nil
	}
	p.cmd("EHLO client.example", "250")
	if s.client.login != "" {
		p.cmd("AUTH PLAIN "+base64.StdEncoding.EncodeToString([]byte("\x00"+s.client.login+"\x00secret")), "235")
	}
	return p
}

// send tries to send a message, and returns the last reply.
func (s *policyServer) send(p *peer, from, to, header string) (last string) {
	if s.client.forward {
		p.cmd("XFORWARD ADDR=192.0.2.9", "250")
	}
	for _, line := range []string{"RSET", "MAIL FROM:<" + from + ">", "RCPT TO:<" + to + ">", "DATA", header + "\r\n\r\ntext\r\n."} {
		if line == "RSET" && s.client.forward { // it would cancel XFORWARD
			continue
		}
		if last = strings.TrimSpace(p.cmd(line, "")); last[0] > '3' {
			break
		}
	}
	return last
}

// trace sends a message that must be accepted.
func (s *policyServer) trace(from, header string) mail.Trace {
	s.t.Helper()
	if got := s.send(s.connect(), from, "c@example.org", header); !strings.HasPrefix(got, "250") {
		s.t.Fatalf("%+v, %q: %s", s.client, header, got)
	}
	return s.queue.take()[0].Trace
}

func TestApplicationOfAMessage(t *testing.T) {
	byLogin := []directory.Application{{Name: "app"}, {Name: "origin", Networks: []string{"192.0.2.9/32"}}}
	byNetwork := append(byLogin, directory.Application{Name: "any", Networks: []string{"127.0.0.0/8"}},
		directory.Application{Name: "host", Networks: []string{"127.0.0.1/32"}})
	for c, want := range map[policyClient][2]string{ // without and with a network that matches
		{login: "App"}:                        {"app", "app"},
		{certificate: "APP"}:                  {"app", "app"},
		{login: "Anna", certificate: "app"}:   {"anna", "host"},
		{certificate: "Web.example"}:          {"web.example", "host"},
		{relay: true}:                         {"127.0.0.1", "host"},
		{forward: true}:                       {"", "host"},
		{login: "app", forward: true}:         {"app", "app"},
		{ /* a stranger, who can't relay */ }: {"", "host"},
	} {
		for i, declared := range [][]directory.Application{byLogin, byNetwork} {
			if got := c.serve(t, Limits{}, declared...).trace("a@b.example", "To: c").Application; got != want[i] {
				t.Errorf("%+v: got %q, want %q", c, got, want[i])
			}
		}
	}
}

func TestApplicationPolicyAppliesHoweverItConnects(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	const ok, app, qa, customer, plain = "250", "app@example.org", "qa@example.org", "c@far.example", "Subject: x"
	recipient, bounce := reply.RecipientDenied.Reply("anna").String(), reply.BounceDenied.Reply("anna").String()
	sender, author := reply.SenderDenied.Reply().String(), "550 5.7.1 You may not use"
	for _, c := range []struct {
		senders                []string
		from, to, header, want string
	}{
		{nil, "anna@example.org", "QA@example.org", plain, ok},
		{nil, "", qa, plain, ok},
		{nil, "", customer, plain, recipient},
		{nil, "", "boss@example.org", plain, recipient},
		{nil, "", "nobody@example.org", plain, recipient}, // doesn't reveal who exists
		{nil, "", "postmaster", plain, recipient},
		{nil, "", "c%far.example@qa.example", plain, recipient},
		{nil, "", "@qa.example:c@far.example", plain, recipient},
		{nil, "sales@example.org", qa, plain, bounce}, // though the users file grants it
		{[]string{app}, app, customer, plain, recipient},
		{[]string{app}, "App+4711@example.org", qa, "From: app+x@example.org", ok},
		{[]string{app}, "app+taken@example.org", qa, plain, sender},
		{[]string{app}, "anna@example.org", qa, plain, sender},
		{[]string{app}, "sales@example.org", qa, plain, sender},
		{[]string{"@app.example"}, "c%far.example@app.example", qa, plain, sender},
		{[]string{"@app.example"}, "c+x%far.example@app.example", qa, plain, sender},
		{[]string{"@app.example"}, `"c+x@far.example"@app.example`, qa, plain, sender},
		{[]string{app}, app, qa, "From: visitor@far.example", ok},
		{[]string{app}, app, qa, "From: sales@example.org", author},
		{[]string{app}, "", qa, "From: x@other.example", author}, // another application's
	} {
		declared := []directory.Application{{Name: "other", Senders: []string{"@other.example"}},
			{Name: "anna", Networks: []string{"127.0.0.1/32"}, Recipients: []string{qa, "anna@example.org", "@qa.example"},
				Senders: c.senders}}
		for _, client := range []policyClient{{login: "anna"}, {login: "anna", check: true}, {login: "gateway", check: true},
			{certificate: "anna"}, {relay: true}, {forward: true}, {}} {
			s := client.serve(t, Limits{}, declared...)
			if got := s.send(s.connect(), c.from, c.to, c.header); !strings.HasPrefix(got, c.want) {
				t.Errorf("%+v with %v: got %q", client, c, got)
			}
		}
	}
}

func TestApplicationPolicyChangesDuringASession(t *testing.T) {
	s := policyClient{login: "app", rewrite: "relay@example.net"}.serve(t, Limits{})
	p := s.connect()
	for _, c := range []struct {
		policy directory.Application
		want   string
	}{
		{directory.Application{Name: "app", Recipients: []string{"@qa.example"}}, "550"},
		{directory.Application{Name: "app", Recipients: []string{"@far.example"}}, "250"}, // bounces go to the rewritten sender
		{directory.Application{Name: "app", Senders: []string{"relay@example.net"}}, "553"},
		{directory.Application{Name: "other", Recipients: []string{"@qa.example"}}, "250"},
	} {
		s.declared.Store([]directory.Application{c.policy})
		if got := s.send(p, "a@b.example", "c@far.example", "To: c"); !strings.HasPrefix(got, c.want) {
			t.Errorf("%s: got %q, want %s", c.policy.Settings(), got, c.want)
		}
	}
	if n := s.Counts(); n.ReceivedBy["app"] != 1 || n.RejectedBy["app"] != 2 || len(n.ReceivedBy) != 1 {
		t.Errorf("counted %v received and %v rejected", n.ReceivedBy, n.RejectedBy)
	}
}

func TestOnlyDeclaredApplicationsEscapeTheLimits(t *testing.T) {
	rate, _ := limit.ParseRate("2/24h")
	byLogin, byNetwork := directory.Application{Name: "app"}, directory.Application{Name: "app", Networks: []string{"127.0.0.1/32"}}
	for name, limits := range map[string]Limits{
		"session": {MessagesPerSession: 2}, "message": {MessageRate: rate}, "recipient": {RecipientRate: rate},
		"connection": {ConnectionRate: rate},
	} {
		for _, c := range []struct {
			client   policyClient
			policy   directory.Application
			accepted int
			limited  string
		}{
			{policyClient{login: "App"}, byLogin, 5, ""},
			{policyClient{certificate: "app"}, byLogin, 5, ""},
			{policyClient{login: "anna"}, byNetwork, 5, ""},
			{policyClient{login: "Anna"}, byLogin, 2, "anna"},
			{policyClient{certificate: "Web.example"}, byLogin, 2, "web.example"},
			{policyClient{}, byNetwork, 2, ""},
		} {
			s := c.client.serve(t, limits, c.policy)
			p, accepted := s.connect(), 0
			for accepted < 5 && p != nil && strings.HasPrefix(s.send(p, "a@b.example", "c@example.org", "To: c"), "250") {
				if accepted++; name == "connection" {
					p = s.connect()
				}
			}
			if limited := strings.Join(s.LimitedLogins(), " "); accepted != c.accepted || limited != c.limited {
				t.Errorf("%s limit, %+v: accepted %d messages, and limited %q", name, c.client, accepted, limited)
			}
		}
	}
}

func TestLimitedLoginsAreForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Server
		for _, name := range []string{"early", "late"} {
			s.limitedLogins.recordRefusal(&client{user: &users.User{Name: name}})
			time.Sleep(40 * time.Minute)
		}
		if got := s.LimitedLogins(); !slices.Equal(got, []string{"late"}) {
			t.Errorf("got %q", got)
		}
	})
}

func TestAuthorDomainNeedsAGrant(t *testing.T) {
	const own, shared = "From: app@example.org", "relay@example.net"
	app, gateway := policyClient{login: "app"}, policyClient{login: "gateway", check: true}
	for _, c := range []struct {
		client             policyClient
		from, header, want string
	}{
		{app, "", "From: App <APP+x@Example.ORG>", "example.org"},
		{app, "", "From: x@BÜCHER.example", "xn--bcher-kva.example"},
		{app, "", "From: x@sub.xn--bcher-kva.example", ""},
		{app, "app@example.org", "From: visitor@far.example\r\nSender: app@example.org", ""},
		{app, "", `From: "app@example.org" <visitor@far.example>`, ""},
		{app, "", "From: app@example.org <visitor@far.example>", ""},
		{app, "", own + ", visitor@far.example", ""},
		{app, "", own + "\r\nFrom: visitor@far.example", ""},
		{app, "", own + "\r\n" + own, ""},
		{app, "", own + "\r\nFrom: Your Bank", ""},
		{app, "", "From: app", "example.org"},
		{app, "app@example.org", "From: root (Cron Daemon)", "example.org"},
		{app, "app@example.org", "Subject: no author", "example.org"},
		{app, "", "Subject: no author", ""},
		{policyClient{certificate: "app"}, "", own, "example.org"},
		{policyClient{login: "app", forward: true}, "", own, ""},
		{policyClient{login: "anna", check: true}, "", "From: sales@example.org", "example.org"},
		{policyClient{login: "anna"}, "", "From: anna@example.org", ""},
		{gateway, "", own, ""},
		{gateway, "", "From: gateway@example.org", "example.org"},
		{policyClient{relay: true, check: true}, "", own, ""},
		{policyClient{relay: true, rewrite: shared}, "", own + "\r\nFrom: visitor@far.example", "example.net"},
		{policyClient{forward: true, rewrite: shared}, "", "From: " + shared, ""},
		{policyClient{rewrite: shared}, "", "From: " + shared, ""},
		{policyClient{login: "app", filter: "add X-Scanned: yes"}, "", "From: app", "example.org"},
		{policyClient{login: "app", filter: "change 1 From: boss@example.org"}, "", own, ""},
		{policyClient{login: "app", filter: "change 1 From: x@xn--bcher-kva.example"}, "", own, "xn--bcher-kva.example"},
		{policyClient{login: "app", filter: "add From: visitor@far.example"}, "", own, ""},
		{policyClient{login: "app", filter: "change 1 From:"}, "", own, ""},
		{policyClient{relay: true, rewrite: shared, filter: "change 1 From: boss@example.net"}, "", own, ""},
	} {
		s := c.client.serve(t, Limits{}, directory.Application{Name: "app", Senders: []string{"app@example.org", "@xn--bcher-kva.example"}})
		if got := s.trace(c.from, c.header).AuthorDomain; got != c.want {
			t.Errorf("%+v, <%s>, %q: got %q, want %q", c.client, c.from, c.header, got, c.want)
		}
	}
}

func TestPassesCountsTheReceivedFieldsOfAnyCluster(t *testing.T) {
	pass := "Received: from a\r\n\tby other.example with ESMTP id " + mail.NewID(1, 2, 0).String() + "; date\r\n"
	for _, client := range []policyClient{{}, {relay: true}, {filter: "add X-Scanned: yes"}} {
		s := client.serve(t, Limits{})
		for want := range 3 {
			if got := s.trace("", strings.Repeat(pass, want)+"Received: by postfix.example id 4C1B; date").Passes; got != want {
				t.Errorf("%+v: got %d, want %d", client, got, want)
			}
		}
	}
}

func TestNetworkDoesNotWidenAnotherLoginsGrants(t *testing.T) {
	shop := directory.Application{Name: "shop", Networks: []string{"127.0.0.1/32"}, Senders: []string{"@example.org"}}
	s := policyClient{login: "anna", check: true}.serve(t, Limits{}, shop)
	for _, c := range []struct{ from, author, want string }{
		{"anna@example.org", "anna@example.org", "250"},
		{"ceo@example.org", "anna@example.org", "553"},
		{"anna@example.org", "ceo@example.org", "550"},
	} {
		if got := s.send(s.connect(), c.from, "c@far.example", "From: "+c.author); !strings.HasPrefix(got, c.want) {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}
