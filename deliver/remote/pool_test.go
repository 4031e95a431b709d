package remote

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/directory"
)

func TestConnectionIsReused(t *testing.T) {
	f := &fakeServer{lmtp: true, script: script{"RCPT no@x.test": "550 5.1.1 unknown"}}
	addr := "lmtp://" + f.listen(t)
	tr := newTransport(t)
	for n := range defaultMaxMessages {
		to, want := "a@x.test", "250"
		if n%7 == 3 {
			to, want = "no@x.test", "550"
		}
		wantResults(t, send(t, tr, newAttempt(addr, to)), want)
	}
	f.wantConnections(t, 1)
	send(t, tr, newAttempt(addr, "a@x.test"))
	f.wantConnections(t, 2) // after defaultMaxMessages messages
}

func TestIdleListIsRemovedWithLastSession(t *testing.T) {
	f := &fakeServer{}
	addr, tr := "smtp://"+f.listen(t), newTransport(t)
	send(t, tr, newAttempt(addr, "a@x.test"))
	if len(tr.idle) != 1 {
		t.Fatalf("%d addresses with idle sessions after a delivery", len(tr.idle))
	}
	f.setScript(script{"DATA": hangUp})
	send(t, tr, newAttempt(addr, "a@x.test"))
	if len(tr.idle) != 0 {
		t.Errorf("%d addresses with idle sessions after the connection was lost", len(tr.idle))
	}
}

func TestIdleSessionIsClosedAfterTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeServer{}
		tr := pipeTransport(f)
		defer tr.Close()
		wantResults(t, tr.Deliver(context.Background(), newAttempt("smtp://mx.example", "a@x.test")), "250")
		synctest.Sleep(idleTimeout + time.Second)
		if !slices.Contains(f.commandsReceived(), "QUIT") {
			t.Errorf("no QUIT in %q", f.commandsReceived())
		}
		if len(tr.idle) != 0 {
			t.Errorf("idle sessions %v", tr.idle)
		}
	})
}

// The server may close an idle connection, in which case only the result from
// the new connection counts.
func TestClosedIdleConnectionIsReplaced(t *testing.T) {
	for reply, want := range map[string]string{hangUp: "451d", "421 4.4.2 idle too long": "421d"} {
		f := &fakeServer{}
		addr, tr := "smtp://"+f.listen(t), newTransport(t)
		wantResults(t, send(t, tr, newAttempt(addr, "a@x.test")), "250")
		f.setScript(script{"MAIL": reply})
		wantResults(t, send(t, tr, newAttempt(addr, "a@x.test")), want)
		f.wantConnections(t, 2)
	}
}

// A rejection on a reused connection may have been caused by an earlier
// message. It's only final if it's about the recipient or also happens on a new
// connection.
func TestRejectionOnReusedConnection(t *testing.T) {
	for name, c := range map[string]struct {
		script      script
		want        string
		connections int
	}{
		"RSET refused":                      {script{"again RSET": "502 5.5.1 unknown command"}, "250", 2},
		"connection lost after RSET":        {script{"again RSET": hangUp}, "250", 2},
		"MAIL refused":                      {script{"again MAIL": "550 5.7.1 go away"}, "250", 2},
		"MAIL deferred":                     {script{"again MAIL": "451 4.7.0 too many"}, "250", 2},
		"RCPT out of sequence":              {script{"again RCPT": "503 5.5.1 MAIL first"}, "250", 2},
		"connection lost after RCPT":        {script{"again RCPT": hangUp}, "250", 2},
		"session limit at RCPT":             {script{"again RCPT": "550 Too many messages"}, "250", 2},
		"session limit at DATA":             {script{"again DATA": "452 4.4.5 Maximum number of messages per session exceeded"}, "250", 2},
		"421 at DATA":                       {script{"again DATA": "421 4.7.0 enough"}, "250", 2},
		"unknown recipient":                 {script{"again RCPT": "550 5.1.1 no such user"}, "550", 1},
		"full mailbox, text with 'session'": {script{"again RCPT": "552 5.2.2 no session for you"}, "552", 1},
		"unclear refusal at DATA":           {script{"again DATA": "554 5.7.1 policy"}, "250", 2},
		"MAIL refused on both connections":  {script{"again MAIL": "550 no", "MAIL": "550 5.7.1 no"}, "550", 2},
		"session limit after final dot":     {script{"DOT": "554 5.7.0 too many messages in this session"}, "554", 1},
	} {
		withAndWithoutPipelining(t, name, func(t *testing.T, pipelining bool) {
			f := &fakeServer{pipelining: pipelining}
			addr, tr := "smtp://"+f.listen(t), newTransport(t)
			send(t, tr, newAttempt(addr, "a@x.test"))
			send(t, tr, newAttempt(addr, "a@x.test"))
			f.setScript(c.script)
			wantResults(t, send(t, tr, newAttempt(addr, "a@x.test")), c.want)
			f.wantConnections(t, c.connections)
		})
	}
}

func TestRejectedRecipientIsNotRetriedOnNewConnection(t *testing.T) {
	f := &fakeServer{script: script{"RCPT b@x.test": "550 5.1.1 no such user", "again DATA": "503 5.5.1 no"}}
	addr, tr := "smtp://"+f.listen(t), newTransport(t)
	send(t, tr, newAttempt(addr, "a@x.test"))
	wantResults(t, send(t, tr, newAttempt(addr, "a@x.test", "b@x.test")), "250 550")
	if n := strings.Count(strings.Join(f.commandsReceived(), "\n"), "RCPT TO:<b@x.test>"); n != 1 {
		t.Errorf("got %d RCPT commands for the rejected recipient", n)
	}
}

// After these replies, the server may reject all further messages on the connection.
func TestConnectionIsNotKeptAfterRejection(t *testing.T) {
	for _, s := range []script{{"MAIL": "550 5.7.1 no"}, {"DATA": "452 4.4.5 too many messages per session"}} {
		f := &fakeServer{script: s}
		addr, tr := "smtp://"+f.listen(t), newTransport(t)
		for range 3 {
			send(t, tr, newAttempt(addr, "a@x.test"))
		}
		f.wantConnections(t, 3)
	}
}

// The server allows one recipient per message and one message per connection.
func TestRemainingRecipientsGetNewConnection(t *testing.T) {
	f := &fakeServer{maxRecipients: 1, script: script{"again MAIL": "550 5.7.1 too many messages"}}
	wantResults(t, send(t, newTransport(t), newAttempt("smtp://"+f.listen(t), "a@x.test", "b@x.test")), "250 250")
	f.wantMessages(t, 2)
	f.wantConnections(t, 2)
}

// A reply that arrives before a command is sent must not be mistaken for that
// command's reply.
func TestConnectionIsReplacedAfterUnsolicitedReply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, server := &fakeServer{lmtp: true}, net.Conn(nil)
		tr := &Transport{Host: "m1.example.test", Dial: func(context.Context, string, string) (net.Conn, error) {
			client, s := net.Pipe()
			server = s
			go f.serveConnection(s)
			return pipe{client}, nil
		}}
		defer tr.Close()
		send(t, tr, newAttempt("lmtp://mx.example", "a@x.test"))
		fmt.Fprint(server, "250 2.0.0 late\r\n")
		wantResults(t, send(t, tr, newAttempt("lmtp://mx.example", "b@x.test")), "250")
		f.wantConnections(t, 2)
	})
}

// closeHookConn calls done when it's closed.
type closeHookConn struct {
	net.Conn
	done func()
}

func (c closeHookConn) Close() error {
	c.done()
	return c.Conn.Close()
}

// Many domains share an MX host, which has a connection limit of its own.
func TestIdleSessionsCountTowardHostLimit(t *testing.T) {
	const domains = 12
	records := []string{"a.hosts.test. 60 IN A 127.0.0.2"}
	for i := range domains {
		records = append(records, fmt.Sprintf("d%d.test. 60 IN MX 10 a.hosts.test.", i))
	}
	for _, c := range []struct{ hostLimit, wantUntried int }{{hostLimit: 5}, {hostLimit: 3, wantUntried: 3}} {
		f := &fakeServer{}
		tr := mxTransport(t, f)
		tr.MX, tr.MaxHostConns = newResolver(t, records...), 5
		var open atomic.Int64
		tr.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
			f.setScript(nil)
			if int(open.Add(1)) > c.hostLimit {
				f.setScript(script{"connect": "421 4.7.0 too many connections"})
			}
			conn, err := new(net.Dialer).DialContext(ctx, network, addr)
			return closeHookConn{Conn: conn, done: sync.OnceFunc(func() { open.Add(-1) })}, err
		}

		codes := map[int]int{}
		for i := range domains {
			codes[send(t, tr, newAttempt(fmt.Sprintf("mx:d%d.test", i), "x@x.test"))[0].Reply.Code]++
		}
		if codes[0] != c.wantUntried || codes[250] != domains-c.wantUntried {
			t.Errorf("the host allows %d connections: got replies %v, want %d untried and no deferrals", c.hostLimit, codes, c.wantUntried)
		}
	}
}

func TestIdleSessionsQuitConcurrently(t *testing.T) {
	const sessions = 3
	to := target{network: "tcp", addr: "mx.example:25", host: "mx.example", settings: directory.NextHop{Address: "mx:x.test"}}
	for name, closeAll := range map[string]func(*Transport){
		"to make room": func(tr *Transport) { tr.closeIdle(to.addr, 0 /* keep */) },
		"at shutdown":  (*Transport).Close,
	} {
		synctest.Test(t, func(t *testing.T) {
			f := &fakeServer{script: script{"QUIT": staySilent}}
			tr := pipeTransport(f)
			for range sessions {
				s, err := tr.openSession(t.Context(), to)
				if err != nil {
					t.Fatal(err)
				}
				tr.putIdle(s)
			}

			var wg sync.WaitGroup
			defer wg.Wait()
			wg.Go(func() { closeAll(tr) })
			synctest.Wait()
			if n := strings.Count(strings.Join(f.commandsReceived(), "\n"), "QUIT"); n != sessions {
				t.Errorf("%s: %d of %d sessions have sent QUIT", name, n, sessions)
			}
		})
	}
}
