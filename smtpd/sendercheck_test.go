package smtpd

import (
	"encoding/base64"
	"strings"
	"testing"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/smtpd/milter"
)

// logInAsAnna starts a submission listener based on l, and logs in.
func logInAsAnna(t *testing.T, q *queue, l Listener, tune ...func(*Config)) *peer {
	t.Helper()
	cfg := testConfig(q)
	for _, f := range tune {
		f(&cfg)
	}
	cfg.Limits.MaxErrors, cfg.Limits.MaxCommands = -1, -1
	cfg.IsOwnAddress = func(user, a mail.Address) bool {
		return withoutDetail(a) == user && a.Local != "sales+taken" || user.Local == "anna" && a.String() == "alias@example.org"
	}
	l.TLS, l.Certificate, l.Auth = TLSImplicit, serverTLS, AuthRequired
	_, addrs := serve(t, cfg, l)

	p := dialRaw(t, addrs[0]).secure()
	p.want("220")
	p.cmd("EHLO client.example", "250")
	p.cmd("AUTH PLAIN "+base64.StdEncoding.EncodeToString([]byte("\x00anna\x00secret")), "235")
	return p
}

// submit sends a message with the given header, and returns the final reply.
func (p *peer) submit(sender, header string, isChunked bool) string {
	p.cmd("MAIL FROM:<"+sender+">", "250")
	p.cmd("RCPT TO:<c@far.example>", "250")
	text := header + "\r\n\r\nFrom: boss@example.org\r\n"
	if isChunked {
		p.send(bdat(3, "") + text[:3] + bdat(len(text)-3, " LAST") + text[3:])
		p.want("250")
	} else {
		p.cmd("DATA", "354")
		p.send(text + ".\r\n")
	}
	return p.reply()
}

func TestAuthorCheck(t *testing.T) {
	allowed := []string{
		"Subject: no author",
		"From: Anna <ANNA@Example.org>",
		"From: anna",
		"From: Office Scanner",
		"From: alias@example.org, anna+x@example.org, sales@example.org, sales+eu@example.org",
		"From: visitor@far.example\r\nSender: anna@example.org\r\nReply-To: boss@example.org\r\nTo: boss",
		"From: carl@unlisted.example",
		`From: "boss@example.org" <anna@example.org>`,
		"From: Doe, Anna <anna@example.org>\r\nSender: Doe, Anna <anna@example.org>",
		"From: J\xfcrgen [test] <anna@example.org>",
		"From: 'anna@example.org' <anna@example.org>",
	}
	denied := []string{
		"From: boss@example.org",
		"fROM :\r\n Boss\r\n <BOSS@EXAMPLE.ORG>",
		"From: anna@example.org, boss@example.org",
		"From: anna@example.org, boss",
		"From: anna@example.org\r\nFrom: boss@example.org",
		"From: anna@example.org\r\nFrom: Boss <boss>\r\nDKIM-Signature: b=x",
		"From: team: anna@example.org, boss@example.org;",
		"From: anna@example.org\r\nSender: boss@example.org",
		"From: anna@example.org\r\nResent-From: boss@example.org",
		"From: sales+taken@example.org",
		"From: bob@unlisted.example",
		"From: Billing+x@unlisted.example",
		"From: x@xn--bcher-kva.example",
		"From: x@BÜCHER.example",
		`From: "boss"@example.org`,
		`From: "billing" (x) @ unlisted (y) . example`,
		"From: boss@example.org.",
		"From: 'boss@example.org'",
		"From: boss@example.org\u00a0",
		"From: boss@example\u3002org",
		"From: boss@example.org <anna@example.org>",
		"From: (boss@example.org",
		"From: <@far.example:boss@example.org>",
		"From: x@far.example@example.org",
		"From: =?utf-8?q?boss=40example.org?= x@far.example",
		"From: =?utf-8?q?boss=40example.org=00?=@far.example",
		"From: " + strings.Repeat("x@far.example,\r\n ", 100) + "boss@example.org",
		"From: " + strings.Repeat(" ", maxAddressText) + "boss@example.org",
	}

	for _, route := range []string{"DATA", "BDAT", "milter"} {
		l := Listener{SenderCheck: true}
		if route == "milter" {
			l.Milters = []*milter.Filter{newFakeMilter(t, 0).filter()}
		}
		q := &queue{}
		p := logInAsAnna(t, q, l)
		for _, sender := range []string{"anna@example.org", ""} {
			for want, headers := range map[string][]string{"250": allowed, "550 5.7.1": denied} {
				for _, header := range headers {
					if got := p.submit(sender, header, route == "BDAT"); !strings.HasPrefix(got, want) {
						t.Errorf("%s, <%s>, %.80q: got %q, want %s", route, sender, header, got, want)
					}
				}
			}
			if n := len(q.take()); n != len(allowed) {
				t.Errorf("%s, <%s>: %d messages queued, want %d", route, sender, n, len(allowed))
			}
		}
	}
}

func TestLocalAccountIsNotTakenForAColleague(t *testing.T) {
	for header, want := range map[string]string{
		"From: root (Cron Daemon)":                   `From: "Cron Daemon" <anna@example.org>`,
		"From: Scanner":                              `From: "Scanner" <anna@example.org>`,
		"From: Boss <boss>":                          `From: "Boss" <anna@example.org>`,
		"From: anna@example.org\r\nSender: www-data": "From: anna@example.org",
	} {
		q := &queue{}
		if got := logInAsAnna(t, q, Listener{SenderCheck: true}).submit("anna@example.org", header, false); !strings.HasPrefix(got, "250") {
			t.Fatalf("%q: got %q", header, got)
		}
		text, err := q.take()[0].delivered()
		got, _, _ := strings.Cut(text, "\r\n\r\n")
		if err != nil || !strings.Contains(got, want) || strings.Count(got, "From:") != 1 || strings.Contains(got, "Sender:") {
			t.Errorf("%q became %q, want only %s", header, got, want)
		}
	}
}

func TestOwnDomainIsOursIfUsersCannotBeListed(t *testing.T) {
	q := &queue{}
	p := logInAsAnna(t, q, Listener{SenderCheck: true}, func(c *Config) { c.Users, c.DefaultDomain = struct{ Users }{q}, "site.example" })
	for from, want := range map[string]string{
		"boss@site.example":                 reply.AuthorDenied.Reply("boss@site.example", "From").String(),
		strings.Repeat(" ", maxAddressText): reply.AuthorTooLong.Reply("From").String(),
		"visitor@far.example":               "250",
	} {
		if got := p.submit("anna@site.example", "From: "+from+" (x)", false); !strings.HasPrefix(got, want) {
			t.Errorf("%.40q: got %q, want %q", from, got, want)
		}
	}
}

func TestAuthorIsNotCheckedIfUnrestrictedOrRewritten(t *testing.T) {
	for _, l := range []Listener{{}, {SenderCheck: true, RewriteSender: "relay@example.org"}} {
		p := logInAsAnna(t, &queue{}, l)
		if got := p.submit("anna@example.org", "From: boss@example.org", false); !strings.HasPrefix(got, "250") {
			t.Errorf("%+v: got %q", l, got)
		}
	}
}

func TestAuthorOnlyChoosesRouteOfNullSender(t *testing.T) {
	for _, c := range []struct {
		listener           Listener
		sender, from, want string
	}{
		{Listener{SenderCheck: true}, "", "Sales <sales@example.org>", "sales@example.org"},
		{Listener{SenderCheck: true}, "", "anna", "anna@example.org"},
		{Listener{SenderCheck: true}, "", "visitor@far.example", ""},
		{Listener{SenderCheck: true}, "anna@example.org", "sales@example.org", ""},
		{Listener{SenderCheck: true, RewriteSender: "relay@example.org"}, "", "sales@example.org", "sales@example.org"},
		{Listener{SenderCheck: true, RewriteSender: "relay@example.org"}, "", "boss@example.org", ""},
		{Listener{}, "", "visitor@far.example", "visitor@far.example"},
	} {
		q := &queue{}
		logInAsAnna(t, q, c.listener).submit(c.sender, "From: "+c.from, false)
		if got := q.take(); len(got) != 1 || got[0].Envelope.Author != c.want {
			t.Errorf("<%s>, %s: got %+v, want author %q", c.sender, c.from, got, c.want)
		}
	}
}
