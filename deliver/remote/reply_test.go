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
			t.Errorf("%s, from a stranger: got %s, want %d", text, got.String(), want.stranger)
		}
	}
}

func TestReplyIsStrippedOfControlCharacters(t *testing.T) {
	for _, text := range []string{"saved\x1b[2K", "2.0.0 saved\x1b[2K"} {
		if got := parseReply(250, text).Text; got != "saved [2K" {
			t.Errorf("%q becomes %q", text, got)
		}
	}
}
