package milter

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail/reply"
)

func TestSessionWithoutFiltersAcceptsEverything(t *testing.T) {
	s := NewSession(t.Context(), nil, Client{})
	if s != nil {
		t.Error("a session without filters is not nil")
	}
	_, endErr := s.End(nil, nil)
	if err := errors.Join(s.Mail(Sender{}), s.Rcpt("a@b.example", nil), s.Data(), endErr); err != nil {
		t.Error(err)
	}
	if id := s.ID(); id != "" {
		t.Errorf("unexpected message ID %q", id)
	}
	s.Abort()
	s.Close()
}

func TestUnresponsiveFilterDefersMessage(t *testing.T) {
	for name, c := range map[string]struct {
		cmd    byte   // command whose response is overridden
		answer string // empty for no response
		took   time.Duration
	}{
		"negotiation":      {cmdOptions, "", time.Second},
		"connect":          {cmdConnect, "", 2 * time.Second},
		"recipient":        {cmdRcpt, "", 2 * time.Second},
		"header":           {cmdHeader, "", 30 * time.Second},
		"end":              {cmdEnd, "", 30 * time.Second},
		"some progress":    {cmdEnd, "ppp", 90 * time.Second}, // 3 × 20 s, then the timeout
		"endless progress": {cmdEnd, strings.Repeat("p", 1000), maxProgress},
		"unknown answer":   {cmdEnd, "\x00", 0},
		"oversized packet": {cmdEnd, "y" + strings.Repeat("x", maxChangeBytes+1), 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				fake := newFakeFilter(func(cmd byte) []byte {
					if cmd == c.cmd {
						return []byte(c.answer)
					}
					return []byte{rspContinue}
				})
				if c.cmd == cmdOptions {
					fake.options = nil
				}
				f := fake.filter(t, Config{ConnectTimeout: time.Second, CommandTimeout: 2 * time.Second, ContentTimeout: 30 * time.Second})
				s := beginSession(t.Context(), f)
				begun := time.Now()
				_, err := sendMessage(s, sampleMessage)
				if took := time.Since(begun); took != c.took {
					t.Errorf("the session waited %v, want %v", took, c.took)
				}
				if replyCode(err) != reply.FilterUnavailable.Code {
					t.Errorf("got %v, want %d", err, reply.FilterUnavailable.Code)
				}
				state := f.State()
				// Any failure after negotiation may be the message's fault.
				if isDown := c.cmd == cmdOptions; state.Unavailable != isDown || state.Reachable == isDown {
					t.Errorf("got %+v, want unavailable and unreachable to be %t", state, isDown)
				}
				if state.Open != 0 {
					t.Errorf("%d connections are still open", state.Open)
				}
				if n := state.Verdicts["failed"]; n != 1 {
					t.Errorf("%d failures were counted, want 1", n)
				}
				s.Close()
				synctest.Wait()
				time.Sleep(time.Hour) // until the fake filter has stopped
			})
		})
	}
}

func TestUnreachableFilterIsTriedOncePerDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fake := newFakeFilter(respondContinue)
		fake.refuse.Store(true)
		f := fake.filter(t, Config{})
		for range 3 {
			if _, err := sendMessage(beginSession(t.Context(), f), sampleMessage); replyCode(err) != 451 {
				t.Errorf("got %v, want 451", err)
			}
		}
		if n := fake.opened.Load(); n != 1 {
			t.Errorf("got %d connection attempts, want 1", n)
		}
	})
}

func TestReplyClosesConnectionIfFilterStaysUnavailable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fake := newFakeFilter(respondContinue)
		fake.refuse.Store(true)
		f := fake.filter(t, Config{})
		s := beginSession(t.Context(), f)
		if _, err := sendMessage(s, sampleMessage); replyCode(err) != 451 {
			t.Errorf("first message: got %v, want 451", err)
		}
		if _, err := sendMessage(s, sampleMessage); replyCode(err) != 421 {
			t.Errorf("second message: got %v, want 421", err)
		}
		time.Sleep(maxRestartTime + time.Second)
		if _, err := sendMessage(beginSession(t.Context(), f), sampleMessage); replyCode(err) != 421 {
			t.Errorf("after a long outage: got %v, want 421", err)
		}
	})
}

func TestOnlyALongOutageDefersAllMail(t *testing.T) {
	for _, policy := range []Policy{Tempfail, Accept, Quarantine} {
		synctest.Test(t, func(t *testing.T) {
			fake := newFakeFilter(respondContinue)
			fake.refuse.Store(true)
			f := fake.filter(t, Config{DefaultAction: policy})
			go f.RunProbes(t.Context())
			check := func(after time.Duration, want bool) {
				t.Helper()
				synctest.Sleep(after)
				if got := f.DefersAllMail(); got != want {
					t.Errorf("%s: got %t, want %t", policy, got, want)
				}
			}

			check(maxRestartTime, false)
			check(time.Minute, policy == Tempfail)
			fake.refuse.Store(false)
			check(reconnectDelay, false) // without any mail
		})
	}
}

func TestProbeDetectsFilterRecovery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fake := newFakeFilter(respondContinue)
		fake.refuse.Store(true)
		f := fake.filter(t, Config{})
		f.Probe(t.Context(), time.Minute)
		if !f.State().Unavailable {
			t.Error("the filter is not reported as unavailable")
		}
		fake.refuse.Store(false)
		time.Sleep(reconnectDelay)
		f.Probe(t.Context(), time.Minute)
		if state := f.State(); state.Unavailable || state.Error != "" {
			t.Errorf("the filter is still reported as unavailable: %+v", state)
		}

		n := fake.opened.Load()
		f.Probe(t.Context(), time.Minute)
		if fake.opened.Load() != n {
			t.Error("the filter was probed although it had just responded")
		}
		s := beginSession(t.Context(), f)
		if _, err := sendMessage(s, sampleMessage); err != nil {
			t.Error(err)
		}
		s.Close()
		synctest.Wait()
		if n := fake.open.Load(); n != 0 {
			t.Errorf("%d connections are still open", n)
		}
	})
}

func TestPolicyAppliesWhenFilterIsUnavailable(t *testing.T) {
	for policy, want := range map[Policy]struct {
		code       int
		quarantine string
	}{
		Tempfail:   {451, ""},
		Accept:     {0, ""},
		Quarantine: {0, "not checked by f: connection refused"},
	} {
		fake := newFakeFilter(respondContinue)
		fake.refuse.Store(true)
		r, err := sendMessage(beginSession(t.Context(), fake.filter(t, Config{DefaultAction: policy})), sampleMessage)
		if replyCode(err) != want.code {
			t.Errorf("%s: got %v, want %d", policy, err, want.code)
		}
		if r.Quarantine != want.quarantine {
			t.Errorf("%s: quarantine %q, want %q", policy, r.Quarantine, want.quarantine)
		}
	}
}

func TestStoppingServerDoesNotWaitForFilters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		fake := newFakeFilter(func(cmd byte) []byte {
			if cmd == cmdEnd {
				return nil
			}
			return []byte{rspContinue}
		})
		f := fake.filter(t, Config{})
		s := beginSession(ctx, f)
		go func() { time.Sleep(time.Second); cancel() }()
		begun := time.Now()
		if _, err := sendMessage(s, sampleMessage); err == nil {
			t.Error("the message was accepted")
		}
		if waited := time.Since(begun); waited != time.Second {
			t.Errorf("the session ended after %v, want 1s", waited)
		}
		if f.State().Unavailable {
			t.Error("the filter is reported as unavailable")
		}
		s.Close()
		if _, err := sendMessage(beginSession(ctx, f), sampleMessage); err == nil {
			t.Error("a message was accepted after the server stopped")
		}
	})
}

func TestMemoryDoesNotGrowWithMessage(t *testing.T) {
	var pieces atomic.Int64
	fake := newFakeFilter(func(cmd byte) []byte {
		if cmd == cmdBody {
			pieces.Add(1)
		}
		return []byte{rspContinue}
	})
	s := beginSession(t.Context(), fake.filter(t, Config{}))
	defer s.Close()
	if err := s.Mail(Sender{}); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Write([]byte("Subject: x\r\n\r\n")); err != nil {
		t.Fatal(err)
	}
	const size = 100 * 64 << 10
	for range 100 {
		if _, err := s.Write([]byte(strings.Repeat("x", size/100))); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := s.End(nil, nil); err != nil {
		t.Fatal(err)
	}
	if n := cap(s.spool.tail); n > 3*maxTail {
		t.Errorf("the spool's buffer has %d bytes", n)
	}
	if n := cap(s.peers[0].conn.out); n > 4*maxChunk {
		t.Errorf("the connection's buffer has %d bytes", n)
	}
	if want := int64(size+maxChunk-1) / maxChunk; pieces.Load() != want {
		t.Errorf("the body was sent in %d pieces, want %d", pieces.Load(), want)
	}
	file := s.spool.file
	if _, err := os.Stat(file.Name()); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the spool file wasn't unlinked: %v", err)
	}
	s.Abort()
	if err := file.Close(); !errors.Is(err, os.ErrClosed) {
		t.Error("the spool is still open after the message")
	}
}

// Rspamd sends a replacement body in a single packet, while libmilter splits it
// into many.
func TestLargeBodyIsReplaced(t *testing.T) {
	large := strings.Repeat("a line of the new body\r\n", 100_000)
	for name, packets := range map[string][]string{
		"one packet":    {"b" + large},
		"three packets": {"b" + large[:23], "b" + large[23:70_000], "b" + large[70_000:]}, // the first ends between CR and LF
	} {
		s := beginSession(t.Context(), newChangingFilter(packets...).filter(t, Config{}))
		if _, err := sendMessage(s, sampleMessage); err != nil {
			t.Fatal(err)
		}
		if got := copyMessage(t, s); got != "Subject: x\r\n\r\n"+large {
			t.Errorf("%s: the message has %d bytes", name, len(got))
		}
		s.Abort()
		s.Close()
	}
}

// A sender may be able to provoke changes that can't be applied. That must not
// disable the filter or let the message bypass it.
func TestChangesThatCannotBeAppliedDeferOnlyTheMessage(t *testing.T) {
	long := "hA\x00" + strings.Repeat("x", maxChangeBytes/2) + "\x00"
	for name, packets := range map[string][]string{
		"field name":   {"hA B\x00c\x00"},
		"recipient":    {"+<a@@>\x00"},
		"sender":       {"e<a@@>\x00"},
		"large packet": {long + long},
		"many packets": {long, long},
	} {
		synctest.Test(t, func(t *testing.T) {
			fake := newChangingFilter(packets...)
			f := fake.filter(t, Config{DefaultAction: Accept})
			s := beginSession(t.Context(), f)
			defer s.Close()
			if _, err := sendMessage(s, sampleMessage); replyCode(err) != 451 {
				t.Errorf("%s: got %v, want 451", name, err)
			}
			if f.State().Unavailable {
				t.Errorf("%s: the filter is reported as unavailable", name)
			}
			synctest.Wait()
			fake.changes = nil
			if _, err := sendMessage(s, sampleMessage); err != nil {
				t.Errorf("%s: the next message got %v", name, err)
			}
		})
	}
}

func TestMessageIsNotAcceptedIfSpoolFails(t *testing.T) {
	f := newFakeFilter(respondContinue).filter(t, Config{DefaultAction: Accept})
	s := NewSession(t.Context(), []*Filter{f}, Client{SpoolDir: filepath.Join(t.TempDir(), "missing")})
	defer s.Close()
	if _, err := sendMessage(s, sampleMessage+strings.Repeat("x", maxTail)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("got %v, want the file system error", err)
	}
}

func TestParseAddress(t *testing.T) {
	for text, want := range map[string]string{
		"inet:127.0.0.1:8891": "tcp 127.0.0.1:8891", "inet:[::1]:8891": "tcp [::1]:8891", "unix:/run/x": "unix /run/x",
		"unix:run/x": "", "inet:8891": "", "inet::8891": "", "inet:8891@localhost": "", "": "", "/run/x": "",
	} {
		network, address, err := parseAddress(text)
		if got := strings.TrimSpace(network + " " + address); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
		if valid := err == nil; valid != (want != "") {
			t.Errorf("%q: error %v", text, err)
		}
	}
}

func TestParseReply(t *testing.T) {
	for text, want := range map[string]string{
		"550 5.7.1 Spam":  "550 5.7.1 Spam",
		"550 Spam":        "550 5.7.1 Spam",
		"451 5.7.1 Later": "451 4.7.1 5.7.1 Later", // the enhanced code does not match the code
		"554-5.6.0 One\r\n554-5.6.0 two\r\n554 5.6.0 three": "554 5.6.0 One two three",
		"421 4.7.0 Go":                          "421 4.7.0 Go",
		"550 5.7.1 100%% sure":                  "550 5.7.1 100% sure",
		"550 5.7.1 a\x07b\x00c":                 "550 5.7.1 a b c",
		"550":                                   reply.FilterReject.Reply().String(),
		"450 4.7.1":                             reply.FilterTempfail.Reply().String(),
		"550 5.7.1 " + strings.Repeat("x", 500): "550 5.7.1 " + strings.Repeat("x", maxReply),
		"250 Fine":                              "",
		"999 What":                              "",
		"x":                                     "",
		"":                                      "",
	} {
		got := ""
		if r := parseReply([]byte(text + "\x00")); r != nil {
			got = r.String()
		}
		if got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

// A long header field is truncated before it's sent to filters. The message
// keeps the full field, unless a filter has signed the truncated version.
func TestLongFields(t *testing.T) {
	recipient := "somebody with a long name <somebody@example.test>"
	to := "To: " + strings.Repeat(recipient+",\r\n ", 2000) + recipient + "\r\n"
	text := to + "Subject: x\r\n\r\nbody\r\n"
	for _, tt := range []struct {
		added string
		cut   bool
	}{{"X-Checked", false}, {"DKIM-Signature", true}, {"ARC-Message-Signature", true}} {
		s := beginSession(t.Context(), newChangingFilter("h"+tt.added+"\x00v\x00").filter(t, Config{}))
		if _, err := sendMessage(s, text); err != nil {
			t.Fatal(err)
		}
		got := copyMessage(t, s)
		s.Abort()
		s.Close()
		want := to
		if tt.cut {
			want = to[:strings.LastIndex(to[:maxField], "\r\n")] + "\r\n"
		}
		if want += "Subject: x\r\n" + tt.added + ": v\r\n\r\nbody\r\n"; got != want {
			t.Errorf("%s: got %d bytes, want %d", tt.added, len(got), len(want))
		}
	}
}

// A filter closes an idle connection when it restarts, and libmilter does so
// after 7,210 seconds. The session's next message must not make the healthy
// filter look unavailable, or bypass it under default-action=accept.
func TestIdleClientDoesNotMakeFilterUnavailable(t *testing.T) {
	for _, policy := range []Policy{Tempfail, Accept} {
		t.Run(policy.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				fake := newFakeFilter(func(cmd byte) []byte {
					if cmd == cmdEnd {
						return []byte{rspReject}
					}
					return []byte{rspContinue}
				})
				f := fake.filter(t, Config{DefaultAction: policy})
				f.cfg.Dial = func(context.Context, string, string) (net.Conn, error) {
					client, server := net.Pipe()
					server.SetDeadline(time.Now().Add(7210 * time.Second)) // the filter's idle timeout
					go func() {
						defer server.Close()
						fake.serve(server)
					}()
					return client, nil
				}
				s := beginSession(t.Context(), f)
				defer s.Close()
				if err := s.Mail(Sender{Helo: "c"}); err != nil {
					t.Fatal(err)
				}
				s.Abort()
				time.Sleep(31 * 4 * time.Minute) // 30 NOOPs keep the SMTP session open

				if _, err := sendMessage(s, sampleMessage); replyCode(err) != 550 {
					t.Errorf("got %v, want the filter's rejection", err)
				}

				// The same goes for a pause within a message.
				if err := errors.Join(s.Mail(Sender{Helo: "c"}), s.Rcpt("a@b.example", nil), s.Data()); err != nil {
					t.Fatal(err)
				}
				time.Sleep(3 * time.Hour)
				if _, err := s.End(nil, nil); replyCode(err) != 550 {
					t.Errorf("slow message: got %v, want the filter's rejection", err)
				}
				if state := f.State(); state.Unavailable {
					t.Errorf("the healthy filter is unavailable: %s", state.Error)
				}
			})
		})
	}
}

// A filter that accepts connections but never finishes a message must stay
// unavailable, rather than "recover" with the next probe.
func TestFilterThatFailsEveryMessageStaysUnavailable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var isRepaired atomic.Bool
		f := newFakeFilter(func(cmd byte) []byte {
			if cmd == cmdEnd && !isRepaired.Load() {
				return nil
			}
			return []byte{rspContinue}
		}).filter(t, Config{DefaultAction: Accept})
		go f.RunProbes(t.Context())

		for range 10 {
			s := beginSession(t.Context(), f)
			if _, err := sendMessage(s, sampleMessage); err != nil {
				t.Fatal(err)
			}
			s.Close()
		}
		time.Sleep(2 * probeInterval)

		if state := f.State(); !state.Unavailable || !state.Reachable {
			t.Errorf("got %+v, want unavailable but reachable", state)
		}

		isRepaired.Store(true)
		if _, err := sendMessage(beginSession(t.Context(), f), sampleMessage); err != nil || f.State().Unavailable {
			t.Errorf("after the filter recovered: got %v and %+v", err, f.State())
		}
	})
}
