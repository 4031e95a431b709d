package frontend

import (
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"mailraft/internal/mail"
	"mailraft/smtpd"
	"mailraft/smtpd/handover"
)

func TestMessageMayFollowRejectedRecipient(t *testing.T) {
	tb := newTestbed(t, 2)
	c := tb.greet()
	expect(t, c.send("MAIL FROM:<a@b.example>\r\nRCPT TO:<nobody@b1.example>\r\nDATA\r\n", 3), "250", "550", "503")
	expect(t, c.send("RCPT TO:<bob@b1.example>\r\nRCPT TO:<nobody@b1.example>\r\ndata\r\n", 3), "250", "550", "354")
	expect(t, c.send(dottedMessage, 1), "250")
	if to := tb.boundary.takeOne(t).env.Recipients; len(to) != 1 {
		t.Errorf("the message has the recipients %q, want 1", to)
	}
	expect(t, c.send(envelope+"BDAT 3 LAST\r\nabc", 3), "250", "250", "250 2.0.0 Ok: queued")
	if text := tb.boundary.takeOne(t).text; text != "abc\r\n" {
		t.Errorf("the member has got the text %q", text)
	}
}

func TestMemberThatRefusesMessagesIsReplaced(t *testing.T) {
	tb := newTestbed(t, 2)
	m := tb.members["b1m1"]
	m.set(func() { m.beginErr = mail.Replyf(421, "4.3.2", "no quorum") })
	c := tb.greet()
	for range 10 {
		c.sendMessage()
	}
	if n := len(tb.boundary.takeMessages()); n != 10 {
		t.Errorf("%d messages were accepted, want 10", n)
	}
	if tb.frontend.counters.retries.Load() == 0 {
		t.Error("the refusing member was never tried")
	}
}

func TestTransactionEndsIfAnnouncedMessageDoesNotFollow(t *testing.T) {
	tb := newTestbed(t, 1)
	tx, err := tb.frontend.Begin(t.Context(), handover.Client{Session: "s"}, "MAIL FROM:<a@b.example>")
	if err != nil {
		t.Fatal(err)
	}
	defer tx.End()
	bob := smtpd.Recipient{Command: "RCPT TO:<bob@b1.example>", Message: true}
	if err := tx.Rcpt(t.Context(), bob); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if err := tx.Rcpt(t.Context(), bob); !isAbandoned(err) {
			t.Errorf("a recipient after the announced message: %v", err)
		}
	}
}

// Random lists of recipients are sent at once. The message must reach exactly those that
// were answered with 250, no matter who has rejected the others.
func TestPipelinedRecipientsGetMessageIfAccepted(t *testing.T) {
	tb := newTestbed(t, 1, func(c *Config) {
		c.SMTP.Limits.RecipientsMax, c.SMTP.Limits.ErrorsMax, c.SMTP.Limits.UnknownRecipientRate = 6, -1, "none"
	})
	kinds := []string{
		"a%d@b1.example", "no%d@b1.example", "b%d@b1.example", "ü%d@b1.example", "far%d@far.example",
		"<%d", "a%d@b1.example> NOTIFY=SOMETIMES X=<",
	}
	random := rand.New(rand.NewPCG(1, 2))
	c := tb.greet()
	messages := 0
	for range 300 {
		commands := "MAIL FROM:<a@b.example>\r\n"
		n := 1 + random.IntN(10)
		var to []string
		for i := range n {
			to = append(to, fmt.Sprintf(kinds[random.IntN(len(kinds))], i))
			commands += "RCPT TO:<" + to[i] + ">\r\n"
		}
		var accepted []string
		replies := c.send(commands+"DATA\r\n", n+2)
		for i, r := range replies[1 : n+1] {
			if strings.HasPrefix(r, "250") {
				accepted = append(accepted, to[i])
			}
		}
		if len(accepted) == 0 {
			expect(t, replies[n+1:], "503")
			c.send("RSET\r\n", 1)
			continue
		}
		expect(t, replies[n+1:], "354")
		expect(t, c.send(dottedMessage, 1), "250")
		got := tb.boundary.takeMessages()
		if len(got) != 1 {
			t.Fatalf("%q was accepted %d times", commands, len(got))
		}
		if !slices.Equal(got[0].env.Recipients, accepted) {
			t.Fatalf("%q was answered with %q, but the message has the recipients %q", commands, replies, got[0].env.Recipients)
		}
		messages++
	}
	if messages < 100 {
		t.Errorf("only %d messages were sent", messages)
	}
	if n := tb.frontend.counters.abandoned.Load(); n != 0 {
		t.Errorf("%d transactions were abandoned", n)
	}
	if _, idle := countStreams(tb.firstMember()); idle != 1 {
		t.Errorf("the member has %d idle streams, want 1", idle)
	}
}

func TestPipelinedCommandsNeedFewWrites(t *testing.T) {
	tb := newTestbed(t, 1)
	var writes atomic.Int64
	tb.wrapStreams(func(nc net.Conn) net.Conn { return &countingConn{nc, &writes} })
	c := tb.greet()
	commands := "MAIL FROM:<a@b.example>\r\n"
	for i := range 20 {
		commands += fmt.Sprintf("RCPT TO:<user%d@b1.example>\r\n", i)
	}
	expect(t, c.send(commands+"DATA\r\n", 22)[21:], "354")
	expect(t, c.send(dottedMessage, 1), "250")
	// EHLO, the commands and the message need one write each. There are more if the
	// commands of the client arrive in several packets.
	if n := writes.Load(); n > 6 {
		t.Errorf("%d writes for 20 recipients, want at most 6", n)
	}
}

type countingConn struct {
	net.Conn
	writes *atomic.Int64
}

func (c *countingConn) Write(p []byte) (int, error) {
	c.writes.Add(1)
	return c.Conn.Write(p)
}
