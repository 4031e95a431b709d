package smtpd

import (
	"bytes"
	"crypto/tls"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
)

// handshakeServer starts a server that offers both STARTTLS and implicit TLS.
// It logs to the returned buffer, which is safe to read after Close.
func handshakeServer(t *testing.T) (s *Server, log *bytes.Buffer, plain, implicit string) {
	t.Helper()
	log = &bytes.Buffer{}
	cfg := testConfig(&queue{})
	cfg.Logger = hclog.New(&hclog.LoggerOptions{Output: log})
	s, plain, implicit = startTLS(t, cfg)
	return s, log, plain, implicit
}

func TestFailedHandshakeIsLogged(t *testing.T) {
	old := &tls.Config{InsecureSkipVerify: true, MaxVersion: tls.VersionTLS12, CipherSuites: []uint16{tls.TLS_RSA_WITH_AES_128_CBC_SHA}}
	for _, c := range []struct {
		name   string
		fail   func(nc net.Conn)
		reason string
	}{
		{"no common cipher", func(nc net.Conn) { _ = tls.Client(nc, old).Handshake() }, "tls: no cipher suite supported by both client and server"},
		{"certificate refused", func(nc net.Conn) {
			_ = tls.Client(nc,
				&tls.Config{ServerName: "mx.example.org"}).Handshake()
		}, "remote error: tls: bad certificate"},
		{"no TLS", func(nc net.Conn) { _, _ = nc.Write([]byte("EHLO client.example\r\n")) }, "first record does not look like a TLS handshake"},
		{"client gone", func(nc net.Conn) { _ = nc.(*net.TCPConn).CloseWrite() }, "the client closed the connection during the handshake"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s, log, plain, _ := handshakeServer(t)
			p := dial(t, plain)
			p.cmd("STARTTLS", "220")
			c.fail(p.Conn)
			p.rest()
			s.Close()
			if n := s.Counts().TLSErrors; n != 1 {
				t.Errorf("%d failures counted, want 1", n)
			}
			for _, want := range []string{"TLS handshake failed: ", " remote=127.0.0.1 ", " listener=" + plain + " ", c.reason} {
				if !strings.Contains(log.String(), want) {
					t.Errorf("the log doesn't contain %q:\n%s", want, log)
				}
			}
		})
	}
}

func TestFailedHandshakesDoNotFloodTheLog(t *testing.T) {
	s, log, _, implicit := handshakeServer(t)
	for range 5 {
		p := dialRaw(t, implicit)
		p.send("EHLO client.example\r\n")
		p.rest()
	}
	s.Close()
	if n := s.Counts().TLSErrors; n != 5 {
		t.Errorf("%d failures counted, want 5", n)
	}
	if n := strings.Count(log.String(), "TLS handshake failed"); n != 1 {
		t.Errorf("%d lines for one client, want 1:\n%s", n, log)
	}
}

// Load balancers connect every few seconds to see whether the port is open.
func TestHealthCheckIsNotAFailedHandshake(t *testing.T) {
	s, log, _, implicit := handshakeServer(t)
	for _, linger := range []int{-1, 0} { // close with FIN, then with RST
		p := dialRaw(t, implicit)
		p.Conn.(*net.TCPConn).SetLinger(linger)
		p.Close()
	}
	dialRaw(t, implicit).secure().cmd("QUIT", "220")
	for s.Counts().Open > 0 { // wait for the server to notice that they're closed
		time.Sleep(time.Millisecond)
	}
	s.Close()
	if n := s.Counts().TLSErrors; n != 0 || strings.Contains(log.String(), "handshake") {
		t.Errorf("%d failures counted, want none; log:\n%s", n, log)
	}
}

func TestHandshakeLogLimits(t *testing.T) {
	l, now := newHandshakeLog(), time.Unix(1e9, 0)
	logged := func(clients int) (n int) {
		for i := range clients {
			if l.allow(netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)}), 32), now) {
				n++
			}
		}
		return n
	}
	if n := logged(1000); n != 60 {
		t.Errorf("%d lines for 1000 clients, want 60", n)
	}
	now = now.Add(time.Minute)
	if n := logged(1) + logged(1); n != 1 {
		t.Errorf("%d lines for one client a minute later, want 1", n)
	}
}

func TestUnlistedProxyGetsErrorReplyOnImplicitTLSPort(t *testing.T) {
	_, _, _, implicit := handshakeServer(t)
	p := dialRaw(t, implicit)
	p.send("PROXY UNKNOWN\r\n")
	p.want("421 4.3.5")
}
