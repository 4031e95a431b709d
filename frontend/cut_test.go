package frontend

import (
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"mailraft/internal/mail"
)

// The client closes the connection after each possible number of bytes. A message must be
// accepted only if it is complete, and only once.
func TestClientDisconnectsAnywhere(t *testing.T) {
	for name, session := range map[string]string{
		"DATA": ehlo + envelope + "DATA\r\n" + dottedMessage,
		"BDAT": ehlo + envelope + "BDAT 12\r\nSubject: x\r\nBDAT 9 LAST\r\n\r\nhello\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			tb := newTestbed(t, 1)
			for n := range len(session) + 1 {
				tb.sendAndDisconnect(session[:n])
				want := 0
				if n == len(session) {
					want = 1
				}
				if got := len(tb.boundary.takeMessages()); got != want {
					t.Fatalf("after %d of %d bytes: %d messages were accepted, want %d", n, len(session), got, want)
				}
			}
		})
	}
}

// sendAndDisconnect sends a part of a session, closes the connection, and waits until the
// session has ended.
func (tb *testbed) sendAndDisconnect(text string) {
	tb.t.Helper()
	nc, err := net.Dial("tcp", tb.addr)
	if err != nil {
		tb.t.Fatal(err)
	}
	defer nc.Close()
	commands, content, hasData := strings.Cut(text, "DATA\r\n")
	if hasData {
		commands += "DATA\r\n"
	}
	io.WriteString(nc, commands)
	if content != "" { // the content must not arrive before the reply to DATA
		waitForReply(tb.t, nc, "354")
		io.WriteString(nc, content)
	}
	nc.(*net.TCPConn).CloseWrite()
	io.Copy(io.Discard, nc)
	tb.waitUntil("the session has ended", func() bool {
		c := tb.frontend.smtp.Counts()
		return c.Open == 0 && c.Transactions == 0
	})
}

func waitForReply(t *testing.T, nc net.Conn, code string) {
	t.Helper()
	nc.SetReadDeadline(time.Now().Add(20 * time.Second))
	var got []byte
	for b := make([]byte, 1); !strings.Contains(string(got), "\r\n"+code+" "); {
		if _, err := nc.Read(b); err != nil {
			t.Fatalf("no reply %s in %q: %v", code, got, err)
		}
		got = append(got, b[0])
	}
}

// limitedConn closes the connection after a number of bytes in one direction.
type limitedConn struct {
	net.Conn
	mu         sync.Mutex
	writeLimit int // bytes left; negative for no limit
	readLimit  int
	closed     bool
}

func (c *limitedConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return 0, net.ErrClosed
	}
	if c.writeLimit >= 0 && len(p) > c.writeLimit {
		n, _ := c.Conn.Write(p[:c.writeLimit])
		c.close()
		return n, net.ErrClosed
	}
	if c.writeLimit >= 0 {
		c.writeLimit -= len(p)
	}
	return c.Conn.Write(p)
}

func (c *limitedConn) Read(p []byte) (int, error) {
	c.mu.Lock()
	limit := c.readLimit
	if limit == 0 {
		c.close()
	}
	closed := c.closed
	c.mu.Unlock()
	if closed {
		return 0, io.EOF
	}
	if limit > 0 {
		p = p[:min(len(p), limit)]
	}
	n, err := c.Conn.Read(p)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.readLimit > 0 {
		c.readLimit -= n
	}
	return n, err
}

// close closes the connection. The caller holds mu.
func (c *limitedConn) close() {
	c.closed = true
	c.Conn.Close()
}

func (c *limitedConn) wasCut() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.closed
}

// The stream to the member breaks after each possible number of bytes, in each direction.
// A client with the reply 250 must have its message accepted once, and a client with the
// reply 451 not at all, because the front end finds out the outcome.
func TestMemberDisconnectsAnywhere(t *testing.T) {
	for _, pipelined := range []bool{true, false} {
		t.Run(fmt.Sprintf("to the member, pipelined %t", pipelined), func(t *testing.T) {
			tb := newTestbed(t, 2)
			rejected := tb.cutStreams(pipelined, func(c *limitedConn, n int) { c.writeLimit = n })
			if rejected == 0 {
				t.Error("no transaction has failed")
			}
		})
		t.Run(fmt.Sprintf("from the member, pipelined %t", pipelined), func(t *testing.T) {
			tb := newTestbed(t, 2)
			rejected := tb.cutStreams(pipelined, func(c *limitedConn, n int) { c.readLimit = n })
			// With pipelining, all replies before the message arrive together with the first
			// one. Until then the front end can change the member.
			if rejected == 0 && !pipelined {
				t.Error("no transaction has failed")
			}
			if tb.frontend.counters.foundAccepted.Load() == 0 {
				t.Error("no reply to an accepted message was lost")
			}
		})
	}
}

// cutStreams sends messages until one needs fewer bytes than the limit, which grows with
// each message. It returns how many were answered with 451.
func (tb *testbed) cutStreams(pipelined bool, setLimit func(c *limitedConn, n int)) (rejected int) {
	tb.t.Helper()
	for n := 0; ; n++ {
		var limited *limitedConn
		tb.wrapStreams(func(nc net.Conn) net.Conn {
			if limited != nil {
				return nc
			}
			limited = &limitedConn{Conn: nc, writeLimit: -1, readLimit: -1}
			setLimit(limited, n)
			return limited
		})
		got := tb.submit(pipelined)
		want := 1
		switch {
		case strings.HasPrefix(got, "451 4.4.2"):
			rejected++
			want = 0
		case !strings.HasPrefix(got, "250 2.0.0 Ok: queued as "):
			tb.t.Fatalf("after %d bytes: got the reply %q", n, got)
		}
		if accepted := len(tb.boundary.takeMessages()); accepted != want {
			tb.t.Fatalf("after %d bytes: the client has got %q, but %d messages were accepted", n, got, accepted)
		}
		if !limited.wasCut() {
			break
		}
	}
	if tb.frontend.counters.retries.Load() == 0 {
		tb.t.Error("the member was never changed")
	}
	if n := tb.frontend.counters.uncertain.Load(); n != 0 {
		tb.t.Errorf("the outcome of %d messages was not found", n)
	}
	return rejected
}

// submit sends a message in a new session. It returns the reply to the message, or the
// first refusal.
func (tb *testbed) submit(pipelined bool) string {
	c := tb.greet()
	defer c.Close()
	commands := []string{envelope + "DATA\r\n"}
	if !pipelined {
		commands = strings.SplitAfter(commands[0], "\n")
	}
	for _, text := range commands {
		for _, r := range c.send(text, strings.Count(text, "\n")) {
			if !strings.HasPrefix(r, "250") && !strings.HasPrefix(r, "354") {
				return r
			}
		}
	}
	return c.send(dottedMessage, 1)[0]
}

func TestFindOutcome(t *testing.T) {
	tb := newTestbed(t, 2)
	f, fake := tb.frontend, tb.boundary
	receiver := tb.firstMember()
	m := tb.members[receiver.name()]
	m.set(func() { m.hangs = true }) // so another member must be asked

	accepted, lost, unknown := mail.ContentID{1}, mail.ContentID{2}, mail.ContentID{3}
	id := fake.settle(accepted, &message{}).ID
	r, err := f.findOutcome(t.Context(), receiver, accepted)
	if err != nil {
		t.Fatalf("an accepted message: %v", err)
	}
	if !strings.HasSuffix(r.Text, "queued as "+id.String()) {
		t.Errorf("an accepted message: got %q, want the queue id %s", r.Text, id)
	}

	if _, err := f.findOutcome(t.Context(), receiver, lost); !isAbandoned(err) {
		t.Errorf("a lost message: %v", err)
	}
	if fake.settle(lost, &message{}).Refusal == nil {
		t.Error("a message was accepted after the client had been told that it was not")
	}

	fake.set(func() { fake.noQuorum = true })
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := f.findOutcome(ctx, receiver, unknown); !isAbandoned(err) {
		t.Errorf("a message with an unknown outcome: %v", err)
	}
	if n := f.counters.uncertain.Load(); n != 1 {
		t.Errorf("%d messages were counted as uncertain, want 1", n)
	}
}
