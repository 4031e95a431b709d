package remote

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"mailraft/deliver"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

func TestSubaddressIsSentOnlyIfConfigured(t *testing.T) {
	for keep, want := range map[bool]string{false: "bob@x.test", true: `"bob+Lists go"@x.test`} {
		f := &fakeServer{lmtp: true}
		tr := newTransport(t)
		tr.Hop = func(addr directory.Addr) directory.NextHop { return directory.NextHop{Address: addr, KeepDetail: keep} }
		a := newAttempt("lmtp://"+f.listen(t), "bob@x.test", "eve@x.test")
		a.Recipients[0].Detail = "+Lists go"
		wantResults(t, send(t, tr, a), "250 250")
		if got := f.messages()[0].to; !slices.Equal(got, []string{want, "eve@x.test"}) {
			t.Errorf("KeepDetail %t: recipients %q", keep, got)
		}
	}
}

// The MAIL and RCPT parameters from RFC 3461 are passed on to servers that
// support them. Such a server also takes over sending the success DSN.
func TestDSNParameters(t *testing.T) {
	for name, c := range map[string]struct {
		extensions string
		change     func(*deliver.Attempt)
		want       []string
		passed     []bool
	}{
		"supported": {"DSN", nil, []string{
			"MAIL FROM:<s@example.org> RET=HDRS ENVID=Q+2B1",
			"RCPT TO:<a@x.test> NOTIFY=SUCCESS,DELAY ORCPT=RFC822;Bob+2Bx@y.test",
			"RCPT TO:<b@x.test> NOTIFY=NEVER ORCPT=UTF-8;j\\x{F6}rg@y.test",
			"RCPT TO:<c@x.test>",
		}, []bool{true, false, false}},
		"not supported": {"ENHANCEDSTATUSCODES", nil, []string{
			"MAIL FROM:<s@example.org>", "RCPT TO:<a@x.test>", "RCPT TO:<b@x.test>", "RCPT TO:<c@x.test>",
		}, []bool{false, false, false}},
		"resubmission": {"DSN", func(a *deliver.Attempt) { a.SuppressDSN = true }, []string{
			"MAIL FROM:<s@example.org>",
			"RCPT TO:<a@x.test> NOTIFY=NEVER", "RCPT TO:<b@x.test> NOTIFY=NEVER", "RCPT TO:<c@x.test> NOTIFY=NEVER",
		}, []bool{false, false, false}},
		"invalid parameters": {"DSN", func(a *deliver.Attempt) {
			a.EnvelopeID, a.Return = "\r\nQUIT", 77
			a.Recipients[0].DSN = mail.DSNParams{Notify: 1 << 7, ORCPT: "rfc822;a\r\nb"}
			a.Recipients[1].DSN = mail.DSNParams{ORCPT: "utf-8;\n"}
		}, []string{
			"MAIL FROM:<s@example.org>", "RCPT TO:<a@x.test>", "RCPT TO:<b@x.test>", "RCPT TO:<c@x.test>",
		}, []bool{false, false, false}},
	} {
		for _, scheme := range []string{"smtp", "lmtp"} {
			t.Run(name+"/"+scheme, func(t *testing.T) {
				f := &fakeServer{extensions: c.extensions, lmtp: scheme == "lmtp"}
				a := newAttempt(scheme+"://"+f.listen(t), "a@x.test", "b@x.test", "c@x.test")
				a.EnvelopeID, a.Return = "Q+1", mail.ReturnHeaders
				a.Recipients[0].DSN = mail.DSNParams{Notify: mail.NotifySuccess | mail.NotifyDelay, ORCPT: "rfc822;Bob+x@y.test"}
				a.Recipients[1].DSN = mail.DSNParams{Notify: mail.NotifyNever, ORCPT: "utf-8;jörg@y.test"}
				if c.change != nil {
					c.change(a)
				}
				answers := send(t, newTransport(t), a)
				wantResults(t, answers, "250 250 250")
				for i, want := range c.passed {
					if answers[i].NotifiesSender != want {
						t.Errorf("recipient %d: server notifies the sender: %t, want %t", i, answers[i].NotifiesSender, want)
					}
				}
				if got := f.commandsReceived()[1:5]; !slices.Equal(got, c.want) {
					t.Errorf("commands\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(c.want, "\n"))
				}
			})
		}
	}
}

// The other recipients must still get the message.
func TestOnlyUTF8RecipientIsRejectedWithoutSMTPUTF8(t *testing.T) {
	f := &fakeServer{extensions: "8BITMIME"}
	wantResults(t, send(t, newTransport(t), newAttempt("smtp://"+f.listen(t), "jörg@x.test", "a@x.test")), "550 250")
	f.wantRecipients(t, "[1]")
}

func TestInternationalDomainIsSentInASCIIWithoutSMTPUTF8(t *testing.T) {
	f := &fakeServer{extensions: "8BITMIME"}
	a := newAttempt("smtp://"+f.listen(t), "anna@bücher.example")
	a.ReversePath = "shop@bücher.example"
	wantResults(t, send(t, newTransport(t), a), "250")
}

// Dovecot 2.3 doesn't advertise SMTPUTF8, but dovecot-lda and Postfix's virtual
// delivery agent used to store such mail.
func TestMailboxServerWithoutSMTPUTF8GetsMailFromAnInternationalSender(t *testing.T) {
	f := &fakeServer{lmtp: true, extensions: "8BITMIME"}
	a := newAttempt("lmtp://"+f.listen(t), "a@x.test")
	a.ReversePath, a.Destination.Database = "jörg@example.org", "DB1"
	wantResults(t, send(t, newTransport(t), a), "250")
}

func TestMailboxServerThatGotNoSenderDoesNotTakeOverDSN(t *testing.T) {
	f := &fakeServer{lmtp: true, extensions: "DSN"}
	a := newAttempt("lmtp://"+f.listen(t), "a@x.test")
	a.ReversePath = "jörg@example.org"
	a.Recipients[0].DSN.Notify = mail.NotifySuccess

	answers := send(t, newTransport(t), a)
	wantResults(t, answers, "250")
	if answers[0].NotifiesSender {
		t.Error("the success DSN was left to a server that wasn't given the sender")
	}
}

func TestMessageThatServerDoesNotSupport(t *testing.T) {
	eightBit := func(a *deliver.Attempt) { a.EightBit = true }
	utf8 := func(a *deliver.Attempt) { a.UTF8 = true }
	large := func(a *deliver.Attempt) { a.Content.Size = 300 }
	for name, c := range map[string]struct {
		extensions string
		change     func(*deliver.Attempt)
		want       string
	}{
		"8-bit text":                        {"8BITMIME", eightBit, "250 2.0.0"},
		"8-bit text without 8BITMIME":       {"SIZE", eightBit, "250 2.0.0"},
		"UTF-8":                             {"8BITMIME,SMTPUTF8", utf8, "250 2.0.0"},
		"UTF-8, extensions in lower case":   {"8bitmime,smtputf8", utf8, "250 2.0.0"},
		"UTF-8 header without SMTPUTF8":     {"8BITMIME", utf8, "250 2.0.0"},
		"UTF-8 in reverse-path, no support": {"8BITMIME", func(a *deliver.Attempt) { a.ReversePath = "jörg@example.org" }, "550 5.6.7"},
		"larger than SIZE":                  {"SIZE 200", large, "552 5.3.4"},
		"SIZE 0 means no limit":             {"SIZE 0", large, "250 2.0.0"},
	} {
		t.Run(name, func(t *testing.T) {
			f := &fakeServer{extensions: c.extensions}
			a := newAttempt("smtp://"+f.listen(t), "a@x.test")
			c.change(a)
			answer := send(t, newTransport(t), a)[0]
			if got := fmt.Sprint(answer.Reply.Code, " ", answer.Reply.Enhanced); got != c.want {
				t.Errorf("%s, want %s: %v", got, c.want, answer)
			}
			if answer.Down {
				t.Error("the server was marked down because of one message")
			}
		})
	}
}

// The suppression headers must not be added if the earlier delivery is merely
// in doubt, because the first vacation reply or redirect may never have been
// sent.
func TestRepliesAndRedirectsAreSuppressedOnlyAfterADelivery(t *testing.T) {
	f := &fakeServer{lmtp: true}
	tr := newTransport(t)
	tr.Hop = func(addr directory.Addr) directory.NextHop { return directory.NextHop{Address: addr, KeepDetail: true} }
	a := newAttempt("lmtp://"+f.listen(t), "ann@x.test", "bob@x.test", "eve@x.test")
	a.Recipients[0].DeliveredBefore = true
	a.Recipients[1].DeliveredBefore, a.Recipients[1].Detail = true, "+lists"
	a.Recipients[2].InDoubt = true
	wantResults(t, send(t, tr, a), "250 250 250")
	f.wantMessages(t, 3)
	for i, fields := range []string{
		"X-Auto-Response-Suppress: All\r\nX-IgnoreVacation: yes\r\nX-Sieve-Redirected-From: ann@x.test\r\n",
		"X-Auto-Response-Suppress: All\r\nX-IgnoreVacation: yes\r\nX-Sieve-Redirected-From: bob+lists@x.test\r\n",
		"",
	} {
		if got, want := f.messages()[i].data, string(a.AddedHeader())+fields+text; got != want {
			t.Errorf("message %d is %q, want %q", i, got, want)
		}
	}
}
