package frontend

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/textproto"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"mailraft/admin"
	"mailraft/cluster/port"
	"mailraft/frontend/protocol"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"

	"github.com/hashicorp/go-hclog"
)

// testbed is a front end with a boundary of fake members. All of them listen on
// loopback, and use no certificates.
type testbed struct {
	t        *testing.T
	frontend *Frontend
	addr     string // SMTP listener of the front end
	boundary *fakeBoundary
	members  map[string]*fakeMember
	log      logBuffer // of the boundary in the front end

	mu        sync.Mutex
	linkDials int                     // connections for requests, not for mail
	wrap      func(net.Conn) net.Conn // applied to new streams, if not nil
}

// logBuffer collects log lines.
type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// newTestbed starts a boundary with the given number of members. It has the domain
// b1.example and the members b1m1, b1m2 and so on.
func newTestbed(t *testing.T, members int, edit ...func(*Config)) *testbed {
	t.Helper()
	tb := &testbed{t: t, boundary: &fakeBoundary{outcomes: map[mail.ContentID]protocol.Fate{}}, members: map[string]*fakeMember{}}
	cfg := Config{Name: "fe1", Hostname: "fe1.example", Site: "east", Dir: t.TempDir()}
	cfg.SMTP.Listen, cfg.SMTP.Limits.EarlyTalkers = "127.0.0.1:0", "allow"
	for _, f := range edit {
		f(&cfg)
	}
	if err := cfg.Complete(); err != nil {
		t.Fatal(err)
	}
	tb.frontend = &Frontend{cfg: cfg, log: hclog.NewNullLogger(), started: time.Now(), faults: new(admin.Faults)}
	tb.frontend.ctx, tb.frontend.cancel = context.WithCancel(context.Background())

	for i := range members {
		name := fmt.Sprint("b1m", i+1)
		tb.members[name] = startFakeMember(t, name, tb.boundary)
	}
	tb.pollMembers() // after tb.members is complete, because polling reads it
	if err := tb.frontend.openSMTP(); err != nil {
		t.Fatal(err)
	}
	if faults := tb.frontend.ports.Check(); len(faults) > 0 {
		t.Fatal(faults)
	}
	t.Cleanup(func() {
		tb.frontend.smtp.Close()
		tb.frontend.cancel()
	})
	tb.addr = tb.frontend.ports.Addrs()[0]
	tb.waitUntil("all members are ready", func() bool {
		for _, m := range tb.frontend.boundary.sortedMembers() {
			if m.checkReady(time.Now()) != nil {
				return false
			}
		}
		return true
	})
	return tb
}

// pollMembers gives the front end its boundary, and polls the members.
func (tb *testbed) pollMembers() {
	cas, dir := newTestCAs(tb.t), tb.t.TempDir()
	cas.writeIdentity(dir, 0)
	id := cas.readIdentity(dir)
	cfg := &tb.frontend.cfg
	cfg.Boundary = BoundaryConfig{Members: slices.Sorted(maps.Keys(tb.members)), Only: true}
	b := newBoundary(cfg, id, tb.dial, hclog.New(&hclog.LoggerOptions{Output: &tb.log}))
	tb.frontend.boundary = b
	ctx, cancel := context.WithCancel(tb.frontend.ctx)
	b.addMembers(ctx, cfg.Boundary.Members)
	tb.t.Cleanup(func() { cancel(); b.work.Wait(); b.link.Close() })
}

// dial connects to a fake member, whose name serves as the address.
func (tb *testbed) dial(ctx context.Context, name, proto string) (net.Conn, error) {
	m := tb.members[name]
	addr := m.requestAddr
	if proto == port.SMTP {
		addr = m.smtpAddr
	}
	nc, err := new(net.Dialer).DialContext(ctx, "tcp", addr.String())
	tb.mu.Lock()
	defer tb.mu.Unlock()
	if proto == port.Front {
		tb.linkDials++
	}
	if err == nil && proto == port.SMTP && tb.wrap != nil {
		nc = tb.wrap(nc)
	}
	return nc, err
}

func (tb *testbed) countLinkDials() int {
	tb.mu.Lock()
	defer tb.mu.Unlock()
	return tb.linkDials
}

// wrapStreams applies wrap to all new streams, and closes the idle ones. A nil wrap
// changes nothing.
func (tb *testbed) wrapStreams(wrap func(net.Conn) net.Conn) {
	tb.mu.Lock()
	tb.wrap = wrap
	tb.mu.Unlock()
	for _, m := range tb.frontend.boundary.sortedMembers() {
		m.mu.Lock()
		m.closeIdle(0)
		m.mu.Unlock()
	}
}

// firstMember returns the front end's view of the first member.
func (tb *testbed) firstMember() *member { return tb.frontend.boundary.sortedMembers()[0] }

// countStreams returns the numbers of busy and idle streams to a member.
func countStreams(m *member) (busy, idle int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.busy), len(m.idle)
}

// waitUntil waits until the condition is true.
func (tb *testbed) waitUntil(what string, condition func() bool) {
	tb.t.Helper()
	for end := time.Now().Add(20 * time.Second); !condition(); {
		if time.Now().After(end) {
			tb.t.Fatalf("timeout while waiting until %s", what)
		}
		time.Sleep(time.Millisecond)
	}
}

// testClient is an SMTP client of the front end.
type testClient struct {
	t *testing.T
	*textproto.Conn
	nc net.Conn
}

// connect opens a connection. The client has not read the greeting yet.
func (tb *testbed) connect() *testClient {
	tb.t.Helper()
	nc, err := net.Dial("tcp", tb.addr)
	if err != nil {
		tb.t.Fatal(err)
	}
	tb.t.Cleanup(func() { nc.Close() })
	nc.SetDeadline(time.Now().Add(time.Minute))
	return &testClient{tb.t, textproto.NewConn(nc), nc}
}

// greet opens a connection, and sends EHLO.
func (tb *testbed) greet() *testClient {
	tb.t.Helper()
	c := tb.connect()
	expect(tb.t, c.send(ehlo, 2), "220", "250")
	return c
}

// send sends text, and returns the given number of replies.
func (c *testClient) send(text string, replies int) []string {
	c.t.Helper()
	if _, err := io.WriteString(c.nc, text); err != nil {
		c.t.Fatal(err)
	}
	var got []string
	for range replies {
		got = append(got, c.readReply())
	}
	return got
}

// sendMessage sends a message, which the front end must accept.
func (c *testClient) sendMessage() {
	c.t.Helper()
	expect(c.t, c.send(envelope+"DATA\r\n", 3), "250", "250", "354")
	expect(c.t, c.send(dottedMessage, 1), "250 2.0.0 Ok: queued as ")
}

// readReply returns the next reply, or the text of the error if the connection has ended.
func (c *testClient) readReply() string {
	code, text, err := c.ReadResponse(0)
	if p := (*textproto.Error)(nil); err != nil && !errors.As(err, &p) {
		return err.Error()
	}
	return fmt.Sprintf("%d %s", code, text)
}

// expect checks that each reply begins with the wanted text.
func expect(t *testing.T, replies []string, want ...string) {
	t.Helper()
	for i, w := range want {
		if i >= len(replies) || !strings.HasPrefix(replies[i], w) {
			t.Fatalf("got the replies %q, want %q", replies, want)
		}
	}
}

// textOf returns a reply as readReply does.
func textOf(e *reply.Entry) string { return e.Reply().String() }

// isAbandoned reports whether an error is the reply for an abandoned transaction.
func isAbandoned(err error) bool {
	r := (*mail.Reply)(nil)
	return errors.As(err, &r) && *r == *reply.MemberLost.Reply()
}
