package frontend

import (
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

const (
	ehlo          = "EHLO client.example\r\n"
	envelope      = "MAIL FROM:<a@b.example> BODY=8BITMIME\r\nRCPT TO:<bob@b1.example>\r\n"
	messageText   = "Subject: x\r\n\r\nhello\r\n.dot\r\n"
	dottedMessage = "Subject: x\r\n\r\nhello\r\n..dot\r\n.\r\n" // as sent after DATA
)

func TestTransactionIsHandedOver(t *testing.T) {
	tb := newTestbed(t, 1)
	c := tb.connect()
	expect(t, c.send("", 1), "220 fe1.example")
	expect(t, c.send(ehlo, 1), "250 fe1.example")
	expect(t, c.send("MAIL FROM:<a@b.example>\r\nRCPT TO:<nobody@b1.example>\r\nRCPT TO:<bob@b1.example>\r\nRCPT TO:<x@other.example>\r\nDATA\r\n", 5),
		"250", "550 5.1.1 no mailbox of this name", "250", "550 5.7.1 relaying to other.example is not permitted", "354")
	expect(t, c.send(dottedMessage, 1), "250 2.0.0 Ok: queued as ")
	got := tb.boundary.takeOne(t)
	if got.text != messageText {
		t.Errorf("the member has got the text %q", got.text)
	}
	if got.env.ReversePath != "a@b.example" {
		t.Errorf("the member has got the sender %q", got.env.ReversePath)
	}
	if to := strings.Join(got.env.Recipients, " "); to != "bob@b1.example" {
		t.Errorf("the member has got the recipients %q", to)
	}
	tr := got.trace
	if tr.Helo != "client.example" || tr.Address != "127.0.0.1" || tr.Protocol != "ESMTP" {
		t.Errorf("the member does not know the client: %+v", tr)
	}
	if tr.By != "b1m1.example" {
		t.Errorf("the message was received by %q", tr.By)
	}
	if len(tr.Session) != 16 {
		t.Errorf("the member has got the session id %q", tr.Session)
	}
}

func TestStreamIsReused(t *testing.T) {
	tb := newTestbed(t, 1)
	c := tb.greet()
	c.sendMessage()
	c.sendMessage()
	if _, idle := countStreams(tb.firstMember()); idle != 1 {
		t.Errorf("there are %d idle streams, want 1", idle)
	}
	if n := tb.firstMember().transactions; n != 2 {
		t.Errorf("%d transactions were handed over, want 2", n)
	}
}

func TestLargeMessageInChunks(t *testing.T) {
	tb := newTestbed(t, 1)
	large := strings.Repeat("0123456789abcde\n", 1<<16)
	chunks := fmt.Sprintf("BDAT %d\r\n%sBDAT 5 LAST\r\nend\r\n", len(large), large)
	expect(t, tb.greet().send(envelope+chunks, 4), "250", "250", "250", "250 2.0.0 Ok: queued as ")
	if got := tb.boundary.takeOne(t).text; got != strings.ReplaceAll(large, "\n", "\r\n")+"end\r\n" {
		t.Errorf("the member has got another text of %d bytes", len(got))
	}
}

// A front end connects to a member only for a transaction, and gives the stream back as
// soon as the transaction ends.
func TestStreamIsUsedOnlyWithinTransaction(t *testing.T) {
	tb := newTestbed(t, 1)
	m := tb.firstMember()
	c := tb.connect()
	for _, step := range []struct {
		commands   string
		replies    int
		busy, idle int
	}{
		{ehlo, 2, 0, 0},
		{"MAIL FROM:<>\r\n", 1, 1, 0},
		{"RSET\r\n", 1, 0, 1},
		{envelope, 2, 1, 0},
		{"EHLO again\r\n", 1, 0, 1},
		{envelope, 2, 1, 0},
		{"BDAT 3\r\nabc", 1, 1, 0},
		{"RSET\r\n", 1, 0, 0}, // a stream with a partial message is closed
		{envelope + "DATA\r\n", 3, 1, 0},
		{dottedMessage, 1, 0, 1},
		{envelope, 2, 1, 0},
	} {
		c.send(step.commands, step.replies)
		if busy, idle := countStreams(m); busy != step.busy || idle != step.idle {
			t.Fatalf("after %q there are %d busy and %d idle streams, want %d and %d", step.commands, busy, idle, step.busy, step.idle)
		}
	}
	c.Close()
	tb.waitUntil("the stream is idle", func() bool { busy, idle := countStreams(m); return busy == 0 && idle == 1 })
	tb.boundary.takeOne(t)
}

func TestRefusalIsPassedOn(t *testing.T) {
	tb := newTestbed(t, 1)
	m := tb.members["b1m1"]
	c := tb.greet()
	m.set(func() { m.beginErr = mail.Replyf(452, "4.3.1", "the disk of m1 is almost full") })
	expect(t, c.send(envelope+"DATA\r\n", 3), "250", "250", "452 4.3.1 the disk of m1 is almost full")
	m.set(func() { m.beginErr, m.commitErr = nil, mail.Replyf(451, "4.4.0", "too few members") })
	expect(t, c.send(envelope+"DATA\r\n", 3), "250", "250", "354")
	expect(t, c.send(dottedMessage, 1), "451 4.4.0 too few members")
	m.set(func() { m.commitErr = nil })
	expect(t, c.send("MAIL FROM:<a@b.example> SIZE=999999999\r\n", 1), "552 5.3.4")
	c.sendMessage()
	tb.boundary.takeOne(t)
}

// The member does not limit the clients of a front end, so the front end must do it.
func TestUnknownRecipientsAreLimited(t *testing.T) {
	tb := newTestbed(t, 1, func(c *Config) { c.SMTP.Limits.UnknownRecipientRate = "1/1h" })
	c := tb.greet()
	expect(t, c.send(envelope+"RCPT TO:<nobody@b1.example>\r\nRCPT TO:<carol@b1.example>\r\n", 4), "250", "250", "550 5.1.1", "250")
	expect(t, c.send("RSET\r\nMAIL FROM:<a@b.example>\r\nRCPT TO:<noone@b1.example>\r\n", 3), "250", "250", textOf(reply.UnknownRate))
}

func TestFrontendRefusesMailWithoutMember(t *testing.T) {
	tb := newTestbed(t, 1)
	c := tb.greet()
	m := tb.members["b1m1"]
	m.set(func() { m.refusal = mail.Replyf(421, "4.3.2", "no quorum") })
	tb.waitUntil("the front end knows it", func() bool { return tb.frontend.Ready() != nil })
	tb.waitUntil("it is logged", func() bool {
		return strings.Contains(tb.log.String(), `member accepts no mail: member=b1m1 address=b1m1 reason="no quorum"`)
	})
	expect(t, c.send(envelope, 1), textOf(reply.NoMember))
	expect(t, []string{tb.connect().readReply()}, textOf(reply.NoMember))
}

func TestChooseMember(t *testing.T) {
	tb := newTestbed(t, 3)
	b := tb.frontend.boundary
	members := b.sortedMembers()
	countChoices := func() map[string]int {
		got := map[string]int{}
		for range 200 {
			if m, err := b.chooseMember(nil); err == nil {
				got[m.name()]++
			}
		}
		return got
	}
	if got := countChoices(); got["b1m1"] < 30 || got["b1m2"] < 30 || got["b1m3"] < 30 {
		t.Errorf("equal members are not chosen equally often: %v", got)
	}

	one, two, three := tb.members["b1m1"], tb.members["b1m2"], tb.members["b1m3"]
	one.set(func() { one.open = 5 })
	tb.waitUntil("the load is known", func() bool { return members[0].load() == 5 })
	if got := countChoices(); got["b1m1"] != 0 {
		t.Errorf("the busiest member was chosen: %v", got)
	}

	two.set(func() { two.site = "east" })
	tb.waitUntil("the site is known", func() bool { return members[1].site() == "east" })
	if got := countChoices(); got["b1m2"] != 200 {
		t.Errorf("members of other sites were chosen: %v", got)
	}

	three.set(func() { three.refusal = mail.Replyf(421, "4.3.2", "draining") })
	tb.waitUntil("the refusal is known", func() bool { return members[2].checkReady(time.Now()) != nil })
	members[1].remove()
	if got := countChoices(); got["b1m1"] != 200 {
		t.Errorf("members were chosen that accept no mail: %v", got)
	}
}

func TestFailedMemberIsReplacedBeforeFirstReply(t *testing.T) {
	tb := newTestbed(t, 2)
	dials := 0
	tb.wrapStreams(func(nc net.Conn) net.Conn {
		if dials++; dials == 1 {
			nc.Close()
		}
		return nc
	})
	c := tb.greet()
	c.sendMessage()
	tb.boundary.takeOne(t)

	// The member may also have closed an idle stream.
	for _, m := range tb.frontend.boundary.sortedMembers() {
		m.mu.Lock()
		for _, s := range m.idle {
			s.nc.Close()
		}
		m.mu.Unlock()
	}
	c.sendMessage()
	tb.boundary.takeOne(t)
}

func TestDrainedFrontendSendsNewClientsAway(t *testing.T) {
	tb := newTestbed(t, 1)
	c := tb.greet()
	c.send(envelope, 2)
	tb.frontend.draining.Store(true)
	expect(t, []string{tb.connect().readReply()}, textOf(reply.Drained))
	if s := tb.frontend.Status().State; s != "draining" {
		t.Errorf("the state is %q during a transaction, want draining", s)
	}
	expect(t, c.send("DATA\r\n", 1), "354")
	expect(t, c.send(dottedMessage, 1), "250")
	if s := tb.frontend.Status().State; s != "drained" {
		t.Errorf("the state is %q after the transaction, want drained", s)
	}
	tb.frontend.draining.Store(false)
	expect(t, c.send(envelope, 2), "250", "250")
}

func TestFrontendStaysDrainedAfterRestart(t *testing.T) {
	c := Config{Dir: t.TempDir()}
	for _, drained := range []bool{true, true, false, false} {
		(&Frontend{cfg: c, log: hclog.NewNullLogger()}).setDrained(drained)
		f := &Frontend{cfg: c}
		if err := f.openDir(); err != nil {
			t.Fatal(err)
		}
		if got := f.draining.Load(); got != drained {
			t.Errorf("after a restart: drained %t, want %t", got, drained)
		}
		f.close()
	}
}

func TestStopWaitsForTransactions(t *testing.T) {
	tb := newTestbed(t, 1)
	c, idle := tb.greet(), tb.greet()
	c.send(envelope, 2)
	stopped := make(chan struct{})
	go func() { tb.frontend.Stop(); close(stopped) }()
	expect(t, []string{idle.readReply()}, textOf(reply.Stopping))
	expect(t, c.send("DATA\r\n", 1), "354")
	expect(t, c.send(dottedMessage, 2), "250", textOf(reply.Stopping))
	<-stopped
	tb.boundary.takeOne(t)
}

func TestMemberThatDoesNotKnowFrontendsGetsNoMail(t *testing.T) {
	tb := newTestbed(t, 1)
	tb.wrapStreams(func(nc net.Conn) net.Conn { return &renamingConn{Conn: nc} })
	c := tb.greet()
	expect(t, c.send(envelope+"DATA\r\n", 3), "250", textOf(reply.MemberRefused), "503")

	// The member has accepted MAIL on that stream, so it must not be reused. The idle
	// streams stay open here.
	tb.mu.Lock()
	tb.wrap = nil
	tb.mu.Unlock()
	expect(t, c.send("RSET\r\n"+envelope, 3), "250", "250", "250")
}

// renamingConn makes the command unknown with which a front end introduces a client.
type renamingConn struct{ net.Conn }

func (c *renamingConn) Write(p []byte) (int, error) {
	_, err := c.Conn.Write([]byte(strings.ReplaceAll(string(p), "XCLIENT", "XFOREIGN")))
	return len(p), err
}

func TestMemberChargesTheClientAndNotTheFrontend(t *testing.T) {
	for exempt, want := range map[string]mail.Client{
		"192.0.2.0/24": {Kind: mail.StrangerClient, Name: "127.0.0.0/24"},
		"127.0.0.0/8":  {Kind: mail.ListedClient, Name: "127.0.0.1"},
	} {
		tb := newTestbed(t, 1, func(c *Config) { c.SMTP.Limits.ExemptNetworks = []string{exempt} })
		tb.greet().sendMessage()
		if got := tb.boundary.takeOne(t).trace.Client; got != want {
			t.Errorf("with the exempt network %s, %+v is charged, want %+v", exempt, got, want)
		}
	}
}
