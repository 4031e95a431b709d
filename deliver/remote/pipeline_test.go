package remote

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/directory"
)

func withAndWithoutPipelining(t *testing.T, name string, test func(t *testing.T, pipelining bool)) {
	t.Run(name, func(t *testing.T) { test(t, false) })
	t.Run(name+"/pipelining", func(t *testing.T) { test(t, true) })
}

// tripCounter counts round trips, that is, writes that follow a reply.
type tripCounter struct {
	net.Conn
	trips   *atomic.Int32
	replied atomic.Bool
}

func (c *tripCounter) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.replied.Store(true)
	}
	return n, err
}

func (c *tripCounter) Write(b []byte) (int, error) {
	if c.replied.Swap(false) {
		c.trips.Add(1)
	}
	return c.Conn.Write(b)
}

// countTrips returns an in-memory transport to f, and a function that delivers
// a message and returns the number of round trips. The connection is
// unbuffered, so every command group exceeds its window.
func countTrips(t *testing.T, f *fakeServer) (tr *Transport, deliver func(to ...string) int) {
	tr = pipeTransport(f)
	dial, trips := tr.Dial, new(atomic.Int32)
	tr.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
		c, err := dial(ctx, network, addr)
		return &tripCounter{Conn: c, trips: trips}, err
	}
	t.Cleanup(tr.Close)
	return tr, func(to ...string) int {
		t.Helper()
		trips.Store(0)
		wantResults(t, tr.Deliver(t.Context(), newAttempt(f.pipeAddress(), to...)), repeatCode("250", len(to)))
		return int(trips.Load())
	}
}

func (f *fakeServer) pipeAddress() string {
	if f.lmtp {
		return "lmtp://mx.example"
	}
	return "smtp://mx.example"
}

func TestMessageTakesTwoRoundTrips(t *testing.T) {
	for _, lmtp := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			_, deliver := countTrips(t, &fakeServer{lmtp: lmtp, pipelining: true})
			if trips := deliver("a@x.test"); trips != 3 {
				t.Errorf("%d round trips on a new connection, want one for the hello and two for the message", trips)
			}
			for _, recipients := range []int{1, 100, 1000} {
				if trips := deliver(makeRecipients(recipients)...); trips != 2 {
					t.Errorf("%d round trips for %d recipients", trips, recipients)
				}
			}
		})
	}
}

func TestNoPipeliningUnlessOffered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, deliver := countTrips(t, &fakeServer{})
		if trips := deliver("a@x.test", "b@x.test"); trips != 6 {
			t.Errorf("%d round trips, want one for each of six commands", trips)
		}
	})
}

// brokenPipeliningServer is an SMTP server that advertises PIPELINING. It
// handles individual commands correctly, accepting only recipients a and c. To
// a command group it sends groupReplies, and disconnects if they end with
// hangUp.
func brokenPipeliningServer(c net.Conn, groupReplies string, stored *atomic.Int32) {
	defer c.Close()
	in := bufio.NewReader(c)
	fmt.Fprint(c, "220 ready\r\n")
	for {
		line, err := in.ReadString('\n')
		switch {
		case err != nil:
			return
		case strings.HasPrefix(line, "EHLO"):
			fmt.Fprint(c, "250-hasty\r\n250 PIPELINING\r\n")
		case in.Buffered() > 0:
			_, _ = in.Discard(in.Buffered())
			go func() { _, _ = io.Copy(io.Discard, in) }()
			for code := range strings.SplitSeq(groupReplies, ",") {
				if code == hangUp {
					return
				}
				fmt.Fprint(c, code+" to the group\r\n")
			}
			time.Sleep(time.Hour)
			return
		case strings.HasPrefix(line, "RCPT TO:<b@"):
			fmt.Fprint(c, "550 5.1.1 unknown\r\n")
		case line == "DATA\r\n":
			fmt.Fprint(c, "354 go on\r\n")
			for line != ".\r\n" && err == nil {
				line, err = in.ReadString('\n')
			}
			if err == nil {
				stored.Add(1)
			}
			fmt.Fprint(c, "250 saved\r\n")
		default:
			fmt.Fprint(c, "250 ok\r\n")
		}
	}
}

// The group consists of MAIL, three RCPTs and DATA, so the correct replies
// would be 250,250,550,250,354.
func TestMismatchedPipelinedRepliesAreIgnored(t *testing.T) {
	for name, row := range map[string]struct {
		replies   string
		suspended bool // pipelining is suspended for the server
	}{
		"one reply too many":                       {"250,250,250,550,250,354", true},
		"one too many, so DATA gets a refusal":     {"250,250,250,250,550,354", true},
		"refusals too many, so all seem refused":   {"250,550,550,550,550,250,354", true},
		"a refusal before the reply to MAIL":       {"550,250,250,550,250,354", true},
		"one reply too few":                        {"250,550,250,354", true},
		"one too few, and DATA refused":            {"250,550,550,554", true},
		"only MAIL is answered":                    {"250", true},
		"RCPT is taken to be out of sequence":      {"250,503,503,503,503,221", true},
		"DATA is refused because it came early":    {"250,250,550,250,554,221", false},
		"refusal of the group, and hanging up":     {"554," + hangUp, true},
		"hanging up after a refused recipient":     {"250,550," + hangUp, true},
		"hanging up before the reply to DATA":      {"250,250,550,250," + hangUp, true},
		"hanging up instead of confirming by QUIT": {"250,550,550,550,554," + hangUp, true},
		"shutdown within the group":                {"250,550,421," + hangUp, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var stored, connections atomic.Int32
				tr := &Transport{Host: "m1.example.test", MaxMessages: 1}
				tr.Dial = func(context.Context, string, string) (net.Conn, error) {
					client, server := net.Pipe()
					connections.Add(1)
					go brokenPipeliningServer(server, row.replies, &stored)
					return pipe{client}, nil
				}
				getsGroup := func() bool {
					stored.Store(0)
					connections.Store(0)
					answers := tr.Deliver(t.Context(), newAttempt("smtp://mx.example", "a@x.test", "b@x.test", "c@x.test"))
					wantResults(t, answers, "250 550 250")
					if stored.Load() != 1 {
						t.Errorf("the server has stored %d messages", stored.Load())
					}
					return connections.Load() == 2
				}
				if !getsGroup() {
					t.Error("the first message wasn't pipelined")
				}
				time.Sleep(noPipeliningTTL - time.Minute)
				if got := getsGroup(); got == row.suspended {
					t.Errorf("pipelining within the hour = %t, want the opposite", got)
				}
				time.Sleep(2 * time.Minute)
				if !getsGroup() {
					t.Error("pipelining didn't resume after an hour")
				}
				time.Sleep(2 * time.Hour) // let the server's sessions finish
			})
		})
	}
}

// Trying the recipients a second time would count against us at servers that
// track unknown recipients.
func TestRejectionOfAllRecipientsCountsAfterOneGroup(t *testing.T) {
	for _, data := range []string{"554 5.5.1 no valid recipients", "503 5.5.1 RCPT first", "354 go on"} {
		f := &fakeServer{pipelining: true, script: script{"RCPT a@x.test": "550 5.1.1 no", "RCPT b@x.test": "450 4.2.0 later"}}
		if data[0] != '3' {
			f.script["DATA"] = data
		}
		addr, tr := "smtp://"+f.listen(t), newTransport(t)
		wantResults(t, send(t, tr, newAttempt(addr, "a@x.test", "b@x.test")), "550 450")
		f.wantConnections(t, 1)
		f.setScript(nil)
		wantResults(t, send(t, tr, newAttempt(addr, "c@x.test")), "250")
		f.wantRecipients(t, "[1]")
	}
}

// After a 354, the server would treat the next message's commands as message data.
func TestConnectionIsNotKeptAfterAnAbandonedGroup(t *testing.T) {
	f := &fakeServer{pipelining: true, script: script{"MAIL": "530 5.7.0 log in"}}
	tr := newTransport(t)
	wantResults(t, send(t, tr, newAttempt("smtp://"+f.listen(t), "a@x.test", "b@x.test")), "451d 451d")
	f.wantMessages(t, 0)
	if len(tr.idle) > 0 {
		t.Error("the connection was kept in the pool")
	}
}

// The reply for b looks like a recipient limit, but the server goes on to accept c.
func TestRecipientsAfterALimitInAGroup(t *testing.T) {
	f := &fakeServer{lmtp: true, pipelining: true, script: script{"RCPT b@x.test": "452 full", "RCPT d@x.test": "550 5.1.1 no"}}
	a := newAttempt("lmtp://"+f.listen(t), "a@x.test", "b@x.test", "c@x.test", "d@x.test")
	wantResults(t, send(t, newTransport(t), a), "250 452 250 550")
	f.wantRecipients(t, "[2]")
}

func TestLaterGroupsRespectServerLimit(t *testing.T) {
	f := &fakeServer{pipelining: true, maxRecipients: 2}
	wantResults(t, send(t, newTransport(t), newAttempt("smtp://"+f.listen(t), makeRecipients(10)...)), repeatCode("250", 10))
	if n := strings.Count(strings.Join(f.commandsReceived(), "\n"), "RCPT"); n != 18 {
		t.Errorf("%d RCPT commands, want 10 in the first group and 8 in the others", n)
	}
}

func TestNoPipeliningAfterMiscountedLMTPReplies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeServer{lmtp: true, pipelining: true, script: script{"DOT b@x.test": hangUp}}
		tr, deliver := countTrips(t, f)
		wantResults(t, tr.Deliver(t.Context(), newAttempt(f.pipeAddress(), "a@x.test", "b@x.test")), "250 451u")
		if trips := deliver("a@x.test"); trips != 5 {
			t.Errorf("%d round trips, want one for each of five commands", trips)
		}
	})
}

func TestCommandWithLineBreakIsNotSent(t *testing.T) {
	f := &fakeServer{}
	if _, err := newTransport(t).VerifyRecipient(t.Context(), directory.Addr("smtp://"+f.listen(t)), "a@x.test>\r\nRCPT TO:<b@x.test"); err == nil {
		t.Errorf("the server got %q", f.commandsReceived())
	}
}
