package smtpd

import (
	"context"
	"crypto/tls"
	"net/netip"
	"strings"
	"testing"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/smtpd/users"
)

// relayDirectory has accepted domains, a relay domain and a default route.
type relayDirectory struct{}

var relayDomains = map[string]directory.Domain{
	"corp.example":    {Name: "corp.example", Kind: directory.Accepted, Database: "DB1"},
	"any.example":     {Name: "any.example", Kind: directory.Accepted, Database: "DB1", AnyMailbox: true},
	"partner.example": {Name: "partner.example", Kind: directory.Relay, NextHop: "smtp://partner:25"},
	"*":               {Name: "*", Kind: directory.Relay, NextHop: "smtp://out:25"},
}

func (relayDirectory) Domain(key string) (directory.Domain, bool) {
	d, ok := relayDomains[key]
	return d, ok
}

func (relayDirectory) Mailbox(key string) (directory.Mailbox, bool) {
	return directory.Mailbox{Address: key, Database: "DB1"}, key == "bob@corp.example"
}

func (relayDirectory) Group(string, uint64) (directory.Group, bool) { return directory.Group{}, false }

func (d relayDirectory) Verify(_ context.Context, a mail.Address, relay bool, _ mail.Client) error {
	return directory.Verify(d, a, relay)
}

// tricks lists recipient addresses that have turned other servers into open
// relays, along with the expected reply to a client that may not relay. A 250
// means that the recipient really is one of our mailboxes or in a relay domain.
var tricks = []struct{ to, want string }{
	{"<victim@evil.example>", "550 5.7.1"},
	{"victim@evil.example", "550 5.7.1"},
	{"<victim@EVIL.example.>", "550 5.7.1"},
	{"<victim@corp.example.evil.example>", "550 5.7.1"},
	{"<victim@sub.corp.example>", "550 5.7.1"},
	{"<victim@evilcorp.example>", "550 5.7.1"},
	{"<victim%evil.example@corp.example>", "550 5.7.1"},
	{"<victim%evil.example@any.example>", "550 5.7.1"},
	{"<victim%evil.example@partner.example>", "550 5.7.1"},
	{"<victim%evil.example%partner.example@PARTNER.example.>", "550 5.7.1"},
	{"<victim%evil.example>", "550 5.7.1"},
	{"<evil.example!victim>", "550 5.7.1"},
	{"<evil.example!victim@corp.example>", "550 5.7.1"},
	{"<evil.example!victim@partner.example>", "550 5.7.1"},
	{`<"victim@evil.example">`, "550 5.7.1"},
	{`<"victim@evil.example"@corp.example>`, "550 5.7.1"},
	{`<"victim@evil.example"@any.example>`, "550 5.7.1"},
	{`<"victim@evil.example"@partner.example>`, "550 5.7.1"},
	{`<"victim\@evil.example"@partner.example>`, "550 5.7.1"},
	{`<"victim@evil.example> "@partner.example>`, "550 5.7.1"},
	{`<"victim%evil.example"@partner.example>`, "550 5.7.1"},
	{`<"victim%evil.example">`, "550 5.7.1"},
	{"<victim@evil.example@corp.example>", "501"},
	{"<victim@corp.example@evil.example>", "501"},
	{"<@corp.example:victim@evil.example>", "550 5.7.1"},
	{"<@corp.example,@partner.example:victim@evil.example>", "550 5.7.1"},
	{"<@evil.example:bob@corp.example>", "250"},
	{"<@corp.example:victim%evil.example@partner.example>", "550 5.7.1"},
	{"<victim@[127.0.0.1]>", "550 5.7.1"},
	{"<victim@[192.0.2.1]>", "550 5.7.1"},
	{"<victim@[IPv6:::1]>", "550 5.7.1"},
	{"<victim@127.0.0.1>", "550 5.7.1"},
	{"<victim%evil.example@[127.0.0.1]>", "550 5.7.1"},
	{`<"victim@evil.example"@[127.0.0.1]>`, "550 5.7.1"},
	{"<victim@localhost>", "550 5.7.1"},
	{"<victim@mx.example.org>", "550 5.7.1"},
	{"<victim@*>", "501"},
	{"<*@corp.example>", "550 5.1.1"},
	{"<victim>", "550 5.7.1"},
	{"<>", "501"},
	{"<@>", "501"},
	{"<victim@>", "501"},
	{"<@evil.example>", "501"},
	{"<victim@evil.example,bob@corp.example>", "501"},
	{"<bob@corp.example>,<victim@evil.example>", "555"},
	{"<bob@corp.example> <victim@evil.example>", "555"},
	{"<victim@corp.example\x01evil.example>", "501"},
	{"<bob+victim%evil.example@corp.example>", "550 5.7.1"},
	{"<victim@partner.example>", "250"}, // relay domains accept mail from all clients
	{"<bob@corp.example>", "250"},
}

// noUsers rejects every password.
type noUsers struct{}

func (noUsers) Authenticate(context.Context, users.Login) (users.User, error) {
	return users.User{}, users.ErrDenied
}

// nonRelayingListeners returns listeners on which the test client isn't allowed
// to relay.
func nonRelayingListeners() map[string]Listener {
	elsewhere := []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24"), netip.MustParsePrefix("::1/128")}
	return map[string]Listener{
		"mx":       {},
		"mx relay": {RelayNetworks: elsewhere},
		"internal": {Role: Internal, RelayNetworks: elsewhere},
		"mx auth":  {TLS: TLSImplicit, Certificate: serverTLS, Auth: AuthMay},
		"mx cert":  {TLS: TLSImplicit, Certificate: serverTLS, RelayClient: func(tls.ConnectionState) (string, bool) { return "", false }},

		"submission": {Role: Submission, TLS: TLSImplicit, Certificate: serverTLS, Auth: AuthRequired},
	}
}

// A client without relay permission can only send to our own domains and relay
// domains. For a relay domain, it can't use a local part that routes to another
// destination.
func TestNeverAnOpenRelay(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for name, d := range nonRelayingListeners() {
		for _, from := range []string{"", "a@b.example", "bob@corp.example", "victim@evil.example", "postmaster@[127.0.0.1]"} {
			t.Run(name+" from "+from, func(t *testing.T) { tryToRelay(t, d, from) })
		}
	}
}

func tryToRelay(t *testing.T, d Listener, from string) {
	q := &queue{}
	cfg := testConfig(q)
	cfg.Directory, cfg.Users = relayDirectory{}, noUsers{}
	_, addrs := serve(t, cfg, d)
	for _, trick := range tricks {
		p := dialRaw(t, addrs[0])
		if d.TLS == TLSImplicit {
			p = p.secure()
		}
		p.want("220")
		if d.Auth != AuthOff { // a wrong password grants nothing
			p.send(hello + "AUTH PLAIN AGFubmEAd3Jvbmc=\r\n")
			p.want("250")
			if r := p.reply(); !strings.HasPrefix(r, "535") && !strings.HasPrefix(r, "454 4.7.0 Too many failed") {
				t.Fatalf("reply to a wrong password: %s", r)
			}
		}
		p.send(hello + "MAIL FROM:<" + from + ">\r\n")
		if d.Auth == AuthRequired {
			p.want("250", "530 5.7.0")
			p.cmd("RCPT TO:"+trick.to, "503 5.5.1")
			p.Close()
			continue
		}
		p.want("250", "250")
		p.send("RCPT TO:" + trick.to + "\r\nDATA\r\n")
		got := p.reply()
		if !strings.HasPrefix(got, trick.want) {
			t.Errorf("%s: %s", trick.to, got)
		}
		if strings.HasPrefix(got, "250") {
			p.want("354")
			p.send("x\r\n.\r\n")
			p.want("250")
		}
		p.Close()
	}
	for _, m := range q.take() {
		if m.Envelope.Relay {
			t.Errorf("the envelope has relay permission: %v", m.Envelope)
		}
		now, _ := directory.Resolve(relayDirectory{}, m.Envelope.Recipients, m.Envelope.Relay, 100)
		for _, r := range now {
			if r.Kind == directory.ToRelay && r.Address != "victim@partner.example" {
				t.Errorf("a message for %v would be relayed to %s via %s", m.Envelope.Recipients, r.Address, r.NextHop)
			}
		}
	}
}

// A client with an accepted certificate may relay after STARTTLS, but not before.
func TestRelayClient(t *testing.T) {
	q := &queue{}
	_, addrs := serve(t, testConfig(q), Listener{TLS: TLSMay, Certificate: serverTLS, RelayClient: func(s tls.ConnectionState) (string, bool) {
		return "app.example", s.HandshakeComplete
	}})
	p := dial(t, addrs[0])
	p.send(hello + "MAIL FROM:<a@b.example>\r\nRCPT TO:<c@far.example>\r\nRSET\r\nSTARTTLS\r\n")
	p.want("250", "250", "550 5.7.1", "250", "220")
	p = p.secure()
	p.send(hello + "MAIL FROM:<a@b.example>\r\nRCPT TO:<c@far.example>\r\nDATA\r\n")
	p.want("250", "250", "250", "354")
	p.send("x\r\n.\r\n")
	p.want("250")
	if got := q.take(); len(got) != 1 || !got[0].Envelope.Relay || got[0].Trace.User != "app.example" || got[0].Trace.Protocol != "ESMTPS" {
		t.Errorf("%+v", got)
	}
}

// A client in a relay network may relay, and the envelope records that permission.
func TestRelayNetworks(t *testing.T) {
	for _, role := range []Role{MX, Internal} {
		q := &queue{}
		_, addrs := serve(t, testConfig(q), Listener{Role: role, RelayNetworks: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}})
		p := dial(t, addrs[0])
		p.send(hello + "MAIL FROM:<a@b.example>\r\nRCPT TO:<c@far.example>\r\nRCPT TO:<nobody@example.org>\r\nDATA\r\n")
		p.want("250", "250", "250", "550 5.1.1", "354")
		p.send("x\r\n.\r\n")
		p.want("250")
		if got := q.take(); len(got) != 1 || !got[0].Envelope.Relay || got[0].Trace.Protocol != "ESMTP" {
			t.Errorf("%+v", got)
		}
	}
}

// Postfix accepts senders that RFC 5321 forbids. If we rejected them, it could
// never hand their mail over.
func TestForwardedMailWithABrokenSenderGetsTheNullSender(t *testing.T) {
	q := &queue{}
	_, addrs := serve(t, testConfig(q), Listener{RelayNetworks: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}})

	senders := []string{"m\u00fcller@b.example", "m\xfcller@b.example", strings.Repeat("a", 300) + "@b.example", "a@b..example", "a@"}
	for _, sender := range senders {
		p := dial(t, addrs[0])
		p.send(hello + "XFORWARD SOURCE=LOCAL\r\nMAIL FROM:<" + sender + ">\r\nRCPT TO:<c@example.org>\r\nDATA\r\n")
		p.want("250", "250", "250", "250", "354")
		p.cmd("x\r\n.", "250")

		if got := q.take()[0].Envelope.ReversePath; got != "" {
			t.Errorf("%q became %q, want the null sender", sender, got)
		}
	}
}

// Postfix has already added any missing headers to mail submitted with
// sendmail, and may have signed them.
func TestForwardedMailFromSendmailKeepsItsHeader(t *testing.T) {
	q := &queue{}
	_, addrs := serve(t, testConfig(q), Listener{RelayNetworks: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}})

	p := dial(t, addrs[0])
	p.send(hello + "XFORWARD SOURCE=LOCAL\r\nMAIL FROM:<a@b.example>\r\nRCPT TO:<c@example.org>\r\nDATA\r\n")
	p.want("250", "250", "250", "250", "354")
	p.cmd("To: root\r\n\r\nx\r\n.", "250")

	if got := q.take()[0].Overlay; got != nil {
		t.Errorf("the header was changed: %+v", got)
	}
}

// Only a relay network can use XFORWARD to pass on the original client and
// queue ID, and they only apply to one message.
func TestXForward(t *testing.T) {
	q := &queue{}
	_, addrs := serve(t, testConfig(q), Listener{}, Listener{RelayNetworks: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}})
	for _, c := range []struct {
		name, addr, commands string
		replies              []string
		want                 mail.Forwarded
	}{
		{"stranger", addrs[0], "XFORWARD ADDR=192.0.2.9 IDENT=4C1B\r\n", []string{"500"}, mail.Forwarded{}},
		{"relay network", addrs[1], "XFORWARD ADDR=IPV6:2001:DB8::9\r\nXFORWARD IDENT=4C1B\r\n",
			[]string{reply.Forwarded.Reply().String(), "250"}, mail.Forwarded{Address: "IPv6:2001:db8::9", ID: "4C1B"}},
		{"unavailable", addrs[1], "XFORWARD ADDR=[UNAVAILABLE] IDENT=[UNAVAILABLE]\r\n", []string{"250"}, mail.Forwarded{}},
		{"reset", addrs[1], "XFORWARD IDENT=4C1B\r\nRSET\r\n", []string{"250", "250"}, mail.Forwarded{}},
	} {
		p := dial(t, c.addr)
		p.send(hello + c.commands)
		p.want("250")
		p.want(c.replies...)
		for range 2 {
			p.send("MAIL FROM:<a@b.example>\r\nRCPT TO:<c@example.org>\r\nDATA\r\n")
			p.want("250", "250", "354")
			p.cmd("To: root\r\n\r\nx\r\n.", "250")
		}
		got := q.take()
		if got[0].Trace.Forwarded != c.want {
			t.Errorf("%s: forwarded %+v, want %+v", c.name, got[0].Trace.Forwarded, c.want)
		}
		if c.want.ID != "" && got[0].Overlay != nil {
			t.Errorf("%s: the header of forwarded mail was changed: %+v", c.name, got[0].Overlay)
		}
		if got[1].Trace.Forwarded != (mail.Forwarded{}) {
			t.Errorf("%s: the next message has %+v", c.name, got[1].Trace.Forwarded)
		}
	}
}

func TestXFORWARDIsSubjectToTheRulesForOtherCommands(t *testing.T) {
	q := &queue{}
	cfg := testConfig(q)
	cfg.Limits.MaxCommands = 5
	_, addrs := serve(t, cfg, Listener{TLS: TLSMay, Certificate: serverTLS, RelayNetworks: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}})
	p := dial(t, addrs[0])
	p.cmd("XFORWARD ADDR=192.0.2.1", "250")
	p.cmd("STARTTLS", "220")
	p = p.secure()
	p.send(hello + envelope + bdat(0, " LAST"))
	p.want("250", "250", "250", "250")
	if got := q.take()[0].Trace.Forwarded.Address; got != "" {
		t.Errorf("the address %s was kept across STARTTLS", got)
	}

	for range 2 + cfg.Limits.MaxCommands { // Postfix sends two per transaction
		p.cmd("XFORWARD ADDR=192.0.2.1", "250")
	}
	p.cmd("XFORWARD ADDR=192.0.2.1", "421")
}
