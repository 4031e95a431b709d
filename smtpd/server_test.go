package smtpd

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// TestMain checks that no server leaks goroutines.
func TestMain(m *testing.M) {
	before := runtime.NumGoroutine()
	code := m.Run()
	if flag.Lookup("test.fuzz").Value.String() != "" {
		before++ // the fuzzer's signal goroutine never exits
	}
	for range 100 {
		if runtime.NumGoroutine() <= before {
			os.Exit(code)
		}
		time.Sleep(10 * time.Millisecond)
	}
	var stacks [1 << 16]byte
	fmt.Printf("goroutines are still running:\n%s\n", stacks[:runtime.Stack(stacks[:], true)])
	os.Exit(1)
}

func TestPythonClient(t *testing.T) {
	python, err := exec.LookPath("python3")
	if err != nil {
		t.Skip("python3 is not installed")
	}
	q := &queue{}
	_, plain, implicit := startTLS(t, testConfig(q))
	if out, err := exec.Command(python, "testdata/client.py", plain, implicit).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	var got []string
	for _, m := range q.take() {
		got = append(got, m.Trace.Protocol+" "+m.Fields.Subject)
	}
	want := "ESMTP plain,ESMTPS starttls,UTF8SMTPS grüße,ESMTPS implicit"
	if strings.Join(got, ",") != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestRecipientLimit(t *testing.T) {
	q := &queue{}
	_, addr := start(t, testConfig(q))
	p := dial(t, addr)
	p.send(hello + "MAIL FROM:<a@b.example>\r\n")
	p.want("250", "250")
	for i := range 1500 {
		p.send(fmt.Sprintf("RCPT TO:<r%d@example.org>\r\n", i))
		if i < 1000 {
			p.want("250")
		} else {
			p.want("452 4.5.3")
		}
	}
	p.send("DATA\r\nx\r\n.\r\n")
	p.want("354", "250")
	if got := q.take(); len(got) != 1 || len(got[0].Envelope.Recipients) != 1000 {
		t.Fatal("want one message with 1000 recipients")
	}
	p.send("MAIL FROM:<a@b.example>\r\n")
	p.want("250")
	refused := 0
	for i := 0; ; i++ {
		p.send(fmt.Sprintf("RCPT TO:<r%d@example.org>\r\n", i))
		if r := p.reply(); strings.HasPrefix(r, "421") {
			break
		} else if strings.HasSuffix(r, "!closed") {
			t.Fatalf("closed after %d", i)
		} else if strings.HasPrefix(r, "452") {
			refused++
		}
	}
	if refused != 9000 {
		t.Errorf("%d recipients were rejected before the connection was closed, want 9000", refused)
	}
}

func TestExcessRecipientsAreAllReportedButLoggedOncePerTransaction(t *testing.T) {
	cfg := testConfig(&queue{})
	cfg.Limits.MaxRecipients = 1
	reports := 0
	cfg.Rejected = func(_ mail.Trace, e mail.Envelope, _ string) {
		reports++
		if len(e.Recipients) > 0 && e.Recipients[0] != "d@example.org" {
			t.Errorf("the accepted recipients %q were reported as rejected", e.Recipients)
		}
	}
	var log strings.Builder
	cfg.Logger = hclog.New(&hclog.LoggerOptions{Output: &log})

	const transactions, excess = 2, 5
	virtualServer(t, cfg, Listener{}, func(t *testing.T, _ *Server, l *pipes) {
		p := l.dial(t)
		p.cmd("EHLO x", "250")
		for range transactions {
			p.send(envelope)
			p.want("250", "250")
			for range excess - 1 {
				p.cmd("RCPT TO:<d@example.org>", "452")
			}
			p.cmd(`RCPT TO:<a@b"c>`, "452")
			p.cmd("RSET", "250")
		}
	})

	if want := transactions * excess; reports != want {
		t.Errorf("%d rejections were reported, want %d", reports, want)
	}
	if logged := strings.Count(log.String(), "Too many recipients"); logged != transactions {
		t.Errorf("%d rejections were logged, want %d", logged, transactions)
	}
}

// The server tracks the memory used by recipients, and its estimate is close to
// the actual use. A message can still have 100 recipients even when the memory
// limit is exceeded.
func TestMemoryOfRecipients(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	const sessions, recipients = 10, 1000
	s, addr := start(t, testConfig(&queue{}))
	peers := make([]*peer, sessions)
	for i := range peers {
		peers[i] = dial(t, addr)
		peers[i].send(hello + "MAIL FROM:<a@b.example>\r\n")
		peers[i].want("250", "250")
	}
	before := memoryInUse()
	for _, p := range peers {
		for i := range recipients {
			p.send(fmt.Sprintf("RCPT TO:<%s%04d@example.org> ORCPT=rfc822;%s@x\r\n", strings.Repeat("u", 60), i, strings.Repeat("o", 480)))
			p.want("250")
		}
	}
	took, counted := memoryInUse()-before, s.recipientBytes.Load()
	if t.Logf("%d recipients use %d bytes each, of which %d are counted", sessions*recipients, took/sessions/recipients,
		counted/sessions/recipients); took > 3*counted/2 {
		t.Errorf("%d bytes are used, but only %d are counted", took, counted)
	}
	s.recipientBytes.Add(maxRecipientMemory)
	p := peers[0]
	p.send("RSET\r\nMAIL FROM:<a@b.example>\r\n")
	p.want("250", "250")
	for i := range guaranteedRecipients + 5 { // a duplicate recipient uses memory too
		p.send("RCPT TO:<again@example.org>\r\n")
		if i < guaranteedRecipients {
			p.want("250")
		} else {
			p.want("452 4.5.3")
		}
	}
	p.send("DATA\r\nx\r\n.\r\n")
	p.want("354", "250")
	s.Close()
	if n := s.recipientBytes.Load() - maxRecipientMemory; n != 0 {
		t.Errorf("%d bytes are still counted after all clients disconnected", n)
	}
}

func TestTooManyErrors(t *testing.T) {
	q := &queue{}
	_, addr := start(t, testConfig(q))
	for _, tt := range []struct {
		cmd   string
		want  int // replies before the 421
		reply *reply.Entry
	}{
		{"FOO", 51, reply.TooManyErrors}, {"RCPT TO:<c@other.example>", 51, reply.TooManyErrors},
		{"NOOP", 98, reply.TooManyCommands}, {"VRFY x", 98, reply.TooManyCommands}, {"EHLO x", 98, reply.TooManyCommands},
	} {
		p := dial(t, addr)
		p.send(hello + "MAIL FROM:<a@b.example>\r\n")
		p.want("250", "250")
		n := 0
		for r := ""; !strings.HasPrefix(r, tt.reply.Reply().String()); n++ {
			if p.send(tt.cmd + "\r\n"); n > 200 {
				t.Fatalf("%s: the connection is still open", tt.cmd)
			}
			r = p.reply()
		}
		if n--; n != tt.want {
			t.Errorf("%s: %d replies before the 421", tt.cmd, n)
		}
	}
}

// When all sessions are in use, a new client evicts the one that has gone
// longest without sending a message. A session that is receiving a message
// isn't evicted if it's the only one from its network.
func TestIdleSessionIsEvicted(t *testing.T) {
	q := &queue{}
	cfg := testConfig(q)
	cfg.Limits.MaxSessions = 4 // one of them is reserved
	s, addrs := serve(t, cfg, Listener{}, Listener{Role: Submission})
	dialFrom := func(ip string) *peer {
		t.Helper()
		nc, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(ip)}}).Dial("tcp", addrs[0])
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { nc.Close() })
		p := &peer{t: t, Conn: nc, r: bufio.NewReader(nc)}
		p.want("220")
		return p
	}
	sending, idle, late := dialFrom("127.0.1.1"), dialFrom("127.0.2.1"), dialFrom("127.0.3.1")
	startMessage := func(p *peer) {
		t.Helper()
		p.send(hello + envelope + "DATA\r\n")
		p.want("250", "250", "250", "354")
	}
	startMessage(sending)
	idle.send(hello + "MAIL FROM:<a@b.example>\r\nNOOP\r\n")
	idle.want("250", "250", "250")
	fourth := dialFrom("127.0.4.1")
	idle.want(reply.Evicted.Reply().String(), "!closed")

	startMessage(late)
	startMessage(fourth)
	dialRaw(t, addrs[0]).want(reply.Busy.Reply().String(), "!closed")
	user := dial(t, addrs[1])
	dial(t, addrs[1])
	user.want(reply.Evicted.Reply().String(), "!closed")
	for _, p := range []*peer{sending, late, fourth} {
		p.send("x\r\n.\r\n")
		p.want("250")
	}
	if got := s.Shortage(); got.Evicted != 2 || got.Rejected != 1 || s.Counts().Open != 4 {
		t.Errorf("got %+v with %d open sessions, want 2 evicted, 1 rejected and 4 open", got, s.Counts().Open)
	}
}

func TestSessionsPerClient(t *testing.T) {
	cfg := testConfig(&queue{})
	cfg.Limits.SessionsPerClient = 1
	_, addr := start(t, cfg)
	dial(t, addr)
	dialRaw(t, addr).want("421 4.7.0 Too many connections from your address")
}

// Draining immediately closes connections that aren't in a transaction. Open
// transactions can finish, but new ones are rejected.
func TestDrain(t *testing.T) {
	q := &queue{hold: make(chan struct{}), committing: make(chan struct{}, 2)}
	s, addr := start(t, testConfig(q))
	idle, greeted, open, busy, chunks := dial(t, addr), dial(t, addr), dial(t, addr), dial(t, addr), dial(t, addr)
	greeted.send(hello)
	greeted.want("250")
	open.send(hello + envelope)
	open.want("250", "250", "250")
	busy.send(hello + envelope + "DATA\r\nx\r\n.\r\n")
	busy.want("250", "250", "250", "354")
	chunks.send(hello + envelope + bdat(1, "") + "x")
	chunks.want("250", "250", "250", "250")
	<-q.committing
	drained := make(chan error, 1)
	go func() { drained <- s.Drain(context.Background()) }()
	idle.want(reply.ClosingSessions.Reply().String(), "!closed")
	greeted.want("421 4.3.2", "!closed")
	dialRaw(t, addr).want("421 4.3.2", "!closed")
	close(q.hold)
	busy.want("250 2.0.0 Ok: queued", "421 4.3.2", "!closed")
	chunks.send(bdat(1, " LAST") + "y" + envelope)
	chunks.want("250 2.0.0 Ok: queued", "421 4.3.2", "!closed")
	open.send("RCPT TO:<d@example.org>\r\nDATA\r\n")
	open.want("250", "354")
	select {
	case err := <-drained:
		t.Fatal("Drain returned while a transaction was open", err)
	default:
	}
	open.send("x\r\n.\r\nQUIT\r\n")
	open.want("250 2.0.0 Ok: queued")
	if err := <-drained; err != nil {
		t.Fatal(err)
	}
	if got := q.take(); len(got) != 3 {
		t.Errorf("%d messages", len(got))
	}
}

func TestDrainTimesOut(t *testing.T) {
	virtual(t, &queue{}, func(t *testing.T, s *Server, l *pipes) {
		p := l.dial(t)
		p.send(hello + envelope)
		p.want("250", "250", "250")
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if err := s.Drain(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Error(err)
		}
		p.send("RSET\r\n") // ends the transaction
		p.want("250", "421 4.3.2")
		if err := s.Drain(context.Background()); err != nil {
			t.Error(err)
		}
	})
}

// Close doesn't wait for clients or the queue.
func TestClose(t *testing.T) {
	for _, state := range []string{"", hello, hello + envelope, hello + envelope + "DATA\r\nab", hello + envelope + bdat(9, "") + "ab",
		hello + envelope + bdat(2, "") + "ab", hello + envelope + bdat(9, " LAST") + "ab", hello + envelope + "DATA\r\nab\r\n.\r\n"} {
		q := &queue{}
		virtual(t, q, func(t *testing.T, s *Server, l *pipes) {
			q.hold, q.committing = make(chan struct{}), make(chan struct{}, 1) // must be created inside the synctest bubble
			p := l.dial(t)
			go p.rest()
			if state != "" {
				p.send(state)
			}
			synctest.Wait()
			s.Close()
			if err := s.Serve(l, Listener{}); err == nil {
				t.Error("Serve succeeded after Close")
			}
		})
	}
}

// A message is accepted even if the client disconnects during the commit.
func TestDisconnectDuringCommit(t *testing.T) {
	q := &queue{hold: make(chan struct{}), committing: make(chan struct{}, 1)}
	s, addr := start(t, testConfig(q))
	p := dial(t, addr)
	p.send(hello + envelope + "DATA\r\nx\r\n.\r\n")
	p.want("250", "250", "250", "354")
	<-q.committing
	p.Close()
	close(q.hold)
	if err := s.Drain(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got := q.take(); len(got) != 1 || q.aborted != 0 {
		t.Errorf("%d messages, %d aborted", len(got), q.aborted)
	}
}

// After a panic, the client gets a temporary failure, and only its connection is closed.
func TestPanic(t *testing.T) {
	q := &queue{panics: true}
	s, addr := start(t, testConfig(q))
	p := dial(t, addr)
	p.send(hello + envelope + "DATA\r\n")
	p.want("250", "250", "250", "354")
	p.send("QUIT\r\n.\r\nQUIT\r\n")
	p.want(reply.InternalError.Reply().String(), "!closed")
	dial(t, addr).cmd("QUIT", "221")
	s.Close()
	if q.begun != 1 || q.aborted != 1 || q.got != nil {
		t.Errorf("%+v", q)
	}
}

func TestTraceAndLog(t *testing.T) {
	q := &queue{}
	cfg := testConfig(q)
	var log bytes.Buffer
	cfg.Logger = hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Debug})
	s, addr := start(t, cfg)
	p := dial(t, addr)
	p.cmd("EHLO client\xff.example", "250")
	p.send(envelope + "DATA\r\nMessage-ID: <m@b>\r\nSecret: body\r\n.\r\nNOSUCH\r\n")
	p.want("250", "250", "354", "250", "500")
	p.cmd(strings.Repeat("x", 20_000), "500") // too long to parse, so it isn't logged under the previous command's stage
	p.Close()
	s.Close()
	m := q.take()[0]
	if m.Trace.Helo != "client?.example" || m.Trace.Address != "127.0.0.1" || m.Trace.By != "mx.example.org" || len(m.Trace.Session) != 16 {
		t.Errorf("%+v", m.Trace)
	}
	for _, want := range []string{"connected: session=" + m.Trace.Session, "id=000000000400000000002000",
		"message_id=<m@b>", "recipients=1",
		"rejected: stage=other reply=\"500 5.5.2", "rejected: stage=idle", "sender=a@b.example"} {
		if !strings.Contains(log.String(), want) {
			t.Errorf("the log doesn't contain %q:\n%s", want, log.String())
		}
	}
	if strings.Contains(log.String(), "Secret") {
		t.Error("the log contains message content")
	}
	n := s.Counts()
	if n.Open != 0 || n.Connections != 1 || n.Sessions != 1 || n.Received != 1 || n.Bytes != int64(len(m.body)) ||
		n.Commit.Total != 1 || n.Rejections[Rejection{"other", 500}] != 1 {
		t.Errorf("%+v", n)
	}
}
