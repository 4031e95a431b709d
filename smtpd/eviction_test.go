package smtpd

import (
	"bufio"
	"encoding/base64"
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/limit"
	"mailraft/internal/mail/reply"
)

// connect is like dial, but doesn't wait for the greeting.
func (l *pipes) connect(t *testing.T, ip net.IP) *peer {
	a, b := net.Pipe()
	l.conns <- connFrom{b, ip}
	return &peer{t: t, Conn: a, r: bufio.NewReader(a), early: true}
}

// enterTarpit starts a transaction whose reply is delayed by maxTarpitDelay, if
// the server allows one unknown recipient an hour.
func enterTarpit(p *peer) {
	p.send(hello + envelope + "RCPT TO:<no1@example.org>\r\n")
	p.want("250", "250", "250", "550")
	p.send(strings.Repeat("RCPT TO:<no2@example.org>\r\n", 10))
}

// An evicted session has no slot, so nothing would limit their number if they
// stayed open.
func TestEvictedSessionClosesPromptly(t *testing.T) {
	for name, tt := range map[string]struct {
		stall func(p *peer)
		want  string // the next reply, or "" if the client isn't reading
	}{
		"tarpit":       {stall: enterTarpit, want: reply.Evicted.Reply().String()},
		"unread reply": {stall: func(p *peer) { p.send("NOOP\r\n") }},
		"many unread replies": {stall: func(p *peer) {
			p.send(hello + envelope + "DATA\r\n")
			p.want("250", "250", "250", "354")
			p.send("x\r\n.\r\n" + envelope + strings.Repeat("RCPT TO:<c@example.org>\r\n", 2000))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := testConfig(&queue{})
			cfg.Limits.MaxSessions = 1
			cfg.Limits.UnknownRecipientRate = limit.Rate{Count: 1, Per: time.Hour}
			virtualServer(t, cfg, Listener{}, func(t *testing.T, s *Server, l *pipes) {
				stalled := l.dialFrom(t, net.IPv4(192, 0, 2, 1))
				tt.stall(stalled)
				synctest.Wait()

				l.dialFrom(t, net.IPv4(198, 51, 100, 1))
				if tt.want != "" {
					stalled.want(tt.want)
				}
				time.Sleep(10 * time.Second)

				s.mu.Lock()
				defer s.mu.Unlock()
				if s.greetedConns != 1 {
					t.Errorf("%d sessions are open, want 1", s.greetedConns)
				}
			})
		})
	}
}

func TestSessionCanBeEvictedAfterWrongPassword(t *testing.T) {
	cfg := testConfig(&queue{})
	cfg.Limits.MaxSessions = 1
	cfg.AuthFailureDelay = time.Second
	listener := Listener{Role: Submission, TLS: TLSImplicit, Certificate: serverTLS, Auth: AuthRequired}
	virtualServer(t, cfg, listener, func(t *testing.T, _ *Server, l *pipes) {
		guesser := l.connect(t, net.IPv4(192, 0, 2, 1)).secure()
		guesser.want("220")
		guesser.cmd("EHLO x", "250")
		guesser.send("AUTH PLAIN " + base64.StdEncoding.EncodeToString([]byte("\x00anna\x00guess")) + "\r\n")
		synctest.Wait()

		l.connect(t, net.IPv4(198, 51, 100, 1)).secure().want("220")
		guesser.want(reply.Evicted.Reply().String(), "!closed")
	})
}

func TestCloseDoesNotWaitForTarpit(t *testing.T) {
	cfg := testConfig(&queue{})
	cfg.Limits.UnknownRecipientRate = limit.Rate{Count: 1, Per: time.Hour}
	virtualServer(t, cfg, Listener{}, func(t *testing.T, s *Server, l *pipes) {
		enterTarpit(l.dialFrom(t, net.IPv4(192, 0, 2, 1)))
		synctest.Wait()

		begun := time.Now()
		s.Close()
		if took := time.Since(begun); took >= maxTarpitDelay {
			t.Errorf("Close took %s", took)
		}
	})
}

// Behind a load balancer, a connection gets a slot before we know its client.
func TestRejectedClientBehindProxyHoldsNoSlot(t *testing.T) {
	cfg := testConfig(&queue{})
	cfg.Limits.SessionsPerClient = 2
	listener := Listener{Role: Submission, TLS: TLSImplicit, Certificate: serverTLS, Auth: AuthRequired,
		ProxyFrom: []netip.Prefix{netip.MustParsePrefix("10.0.0.5/32")}}
	virtualServer(t, cfg, listener, func(t *testing.T, s *Server, l *pipes) {
		for range 10 {
			l.connect(t, net.IPv4(10, 0, 0, 5)).send("PROXY TCP4 192.0.2.1 192.0.2.2 1025 465\r\n")
		}
		synctest.Wait()

		if open := s.Counts().Open; open != cfg.Limits.SessionsPerClient {
			t.Errorf("the client holds %d slots, want %d", open, cfg.Limits.SessionsPerClient)
		}
	})
}
