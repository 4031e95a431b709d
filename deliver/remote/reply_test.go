package remote

import (
	"testing"

	"mailraft/internal/directory"
)

func TestSoftenRejection(t *testing.T) {
	configured := target{addr: "relay.test:25", settings: directory.NextHop{Address: "smtp://relay.test"}}
	stranger := target{addr: "192.0.2.1:25", settings: directory.NextHop{Address: "mx:x.test"}}
	for text, want := range map[string]struct{ configured, stranger int }{
		"5.7.1 <a@x.test>: Relay access denied":                               {451, 550}, // Postfix
		"relay not permitted":                                                 {451, 550}, // Exim
		"5.7.54 SMTP; Unable to relay recipient in non-accepted domain":       {451, 550}, // Exchange
		"sorry, that domain isn't in my list of allowed rcpthosts (#5.7.1)":   {451, 550}, // qmail
		"5.7.1 Too many connections from your address":                        {451, 451},
		"5.7.1 Greylisted for 5 minutes":                                      {451, 451},
		"5.1.1 <relay@x.test>: no such user; do not try again later":          {550, 550},
		"<relay@x.test>: user unknown at relay.x.test":                        {550, 550},
		"5.7.1 your message looks like spam":                                  {550, 550},
		"5.2.2 mailbox full, try again later":                                 {550, 550},
		"5.2.2 <a@x.test> Not enough disk quota":                              {452, 550}, // Dovecot
		"5.3.1 mail system full":                                              {452, 550},
		"5.7.133 only authenticated senders may write to this group of users": {550, 550},
	} {
		r := parseReply(550, text)
		if got := softenRejection(r, configured); got.Code != want.configured {
			t.Errorf("%s: got %s, want %d", text, got.String(), want.configured)
		}
		if got := softenRejection(r, stranger); got.Code != want.stranger {
			t.Errorf("%s, from an MX host: got %s, want %d", text, got.String(), want.stranger)
		}
	}
}

// Most of these replies were recorded from Postfix 3.7.
func TestMailIsDeferredIfMailboxServerRejectsMember(t *testing.T) {
	for reply, want := range map[string]string{
		"554 5.7.1 <unknown[127.0.0.1]>: Client host rejected: Access denied":          "451",
		"550 5.7.25 Client host rejected: cannot find your hostname, [127.0.0.1]":      "451",
		"504 5.5.2 <m1>: Helo command rejected: need fully-qualified hostname":         "451",
		"554 5.7.1 Service unavailable; Client host [127.0.0.1] blocked using bl.test": "451",
		"550 5.7.23 <a@x.test>: Recipient address rejected: SPF fail":                  "451",
		"554 5.7.1 <a@x.test>: Recipient address rejected: Access denied":              "554",
		"554 5.7.1 <a@b.test>: Sender address rejected: Access denied":                 "554",
	} {
		unchanged := reply[:3]
		for step, want := range map[string]string{"MAIL": want, "RCPT a@x.test": want, "DATA": want, "DOT": unchanged} {
			t.Run(step+" "+reply, func(t *testing.T) {
				f := &fakeServer{script: script{step: reply}}
				addr := "smtp://" + f.listen(t)
				wantResults(t, send(t, newTransport(t), newAttempt(addr, "a@x.test")), want)
				wantResults(t, send(t, newTransport(t), newRelayAttempt(addr, "a@x.test")), unchanged)
			})
		}
	}
}

func TestReplyIsStrippedOfControlCharacters(t *testing.T) {
	for _, text := range []string{"saved\x1b[2K", "2.0.0 saved\x1b[2K"} {
		if got := parseReply(250, text).Text; got != "saved [2K" {
			t.Errorf("%q was changed to %q", text, got)
		}
	}
}
