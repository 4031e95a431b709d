package port_test

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"mailraft/cluster/pki"
	"mailraft/cluster/port"
	"mailraft/cluster/port/porttest"
)

// echo serves proto on p. It reads one line and responds with the peer's name
// followed by that line.
func echo(t *testing.T, p *port.Port, proto string) {
	t.Helper()
	l := p.Listener(proto)
	done := make(chan struct{})
	t.Cleanup(func() { l.Close(); <-done })
	go func() {
		defer close(done)
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				line, err := bufio.NewReader(c).ReadString('\n')
				if err == nil {
					io.WriteString(c, c.(*port.Conn).Peer().Name+" sent "+line)
				}
			}()
		}
	}()
}

func sendHello(c net.Conn) (string, error) {
	if _, err := io.WriteString(c, "hello\n"); err != nil {
		return "", err
	}
	return bufio.NewReader(c).ReadString('\n')
}

func dial(from, to *port.Port, proto string) (net.Conn, error) {
	return from.Dial(context.Background(), to.Addr().String(), proto)
}

func TestConnectionsReachTheListenerOfTheirProtocol(t *testing.T) {
	b := porttest.New(t, "mail-a")
	one, two := b.Open(1), b.Open(2)
	for _, proto := range []string{port.Raft, port.Link, port.Content} {
		echo(t, one, proto)
		c, err := dial(two, one, proto)
		if err != nil {
			t.Fatal(err)
		}
		got, err := sendHello(c)
		if err != nil || got != "m2 sent hello\n" {
			t.Errorf("%s: %q, %v", proto, got, err)
		}
		if peer := c.(*port.Conn).Peer(); peer.Name != "m1" || peer.Member != 1 || peer.Serial == "" {
			t.Errorf("%s: peer %+v", proto, peer)
		}
		c.Close()
	}
}

func TestRoleDecidesWhichProtocolsAClientMayUse(t *testing.T) {
	a, foreign := porttest.New(t, "mail-a"), porttest.New(t, "mail-a")
	other := porttest.New(t, "mail-b")
	server := a.Open(1)
	for _, proto := range []string{port.Raft, port.Link, port.Content, port.API} {
		echo(t, server, proto)
	}
	// A member must reject members of another cluster, even if it trusts their CA.
	trusting := a.Issue(a.Member(1), pki.CertLifetime)
	trusting.CA = trusting.CA.Clone()
	ca, _ := x509.ParseCertificate(other.CA.Cert())
	trusting.CA.AddCert(ca)
	lax := a.Open(1, func(c *port.Config) { c.Credentials = func() port.Credentials { return trusting } })
	echo(t, lax, port.Raft)

	client := pki.Identity{Boundary: "mail-a", Role: pki.RoleClient, Name: "op"}
	with := func(creds port.Credentials) port.Credentials { creds.CA = trusting.CA; return creds }
	foreignCreds := foreign.Issue(foreign.Member(2), pki.CertLifetime)
	foreignCreds.CA = a.Pool
	for _, c := range []struct {
		name  string
		creds port.Credentials
		to    *port.Port
		proto string
		ok    bool
	}{
		{"member", a.Issue(a.Member(2), pki.CertLifetime), server, port.Raft, true},
		{"member to API", a.Issue(a.Member(2), pki.CertLifetime), server, port.API, true},
		{"client to API", a.Issue(client, pki.CertLifetime), server, port.API, true},
		{"client to raft", a.Issue(client, pki.CertLifetime), server, port.Raft, false},
		{"client to content", a.Issue(client, pki.CertLifetime), server, port.Content, false},
		{"expired", a.Issue(a.Member(2), -time.Hour), server, port.Raft, false},
		{"expired to API", a.Issue(client, -time.Hour), server, port.API, false},
		{"foreign CA", foreignCreds, server, port.Raft, false},
		{"foreign CA to API", foreignCreds, server, port.API, false},
		{"foreign boundary", with(other.Issue(other.Member(2), pki.CertLifetime)), lax, port.Raft, false},
		{"unknown protocol", a.Issue(a.Member(2), pki.CertLifetime), server, "mailraft-unknown/1", false},
		{"protocol without a listener", a.Issue(a.Member(2), pki.CertLifetime), lax, port.Link, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			from := a.Open(2, func(cfg *port.Config) { cfg.Credentials = func() port.Credentials { return c.creds } })
			conn, err := dial(from, c.to, c.proto)
			if err == nil {
				defer conn.Close()
				_, err = sendHello(conn)
			}
			if (err == nil) != c.ok {
				t.Fatalf("got error %v, want success: %t", err, c.ok)
			}
		})
	}
}

func TestDialRequiresValidMemberCertificate(t *testing.T) {
	a, foreign := porttest.New(t, "mail-a"), porttest.New(t, "mail-a")
	client := pki.Identity{Boundary: "mail-a", Role: pki.RoleClient, Name: "op"}
	from := a.Open(2)
	foreignCreds := foreign.Issue(foreign.Member(1), pki.CertLifetime)
	foreignCreds.CA = a.Pool
	for name, creds := range map[string]port.Credentials{
		"client":     a.Issue(client, pki.CertLifetime),
		"expired":    a.Issue(a.Member(1), -time.Hour),
		"foreign CA": foreignCreds,
	} {
		t.Run(name, func(t *testing.T) {
			to := a.Open(1, func(cfg *port.Config) { cfg.Credentials = func() port.Credentials { return creds } })
			echo(t, to, port.Raft)
			if c, err := dial(from, to, port.Raft); err == nil {
				c.Close()
				t.Fatal("the connection was accepted")
			}
		})
	}
}

// Clock skew of several days must not disconnect a member, but expired
// certificates are still rejected.
func TestWrongClockDoesNotDisconnect(t *testing.T) {
	b := porttest.New(t, "mail-a")
	for _, c := range []struct {
		name string
		off  time.Duration
		ok   bool
	}{
		{"three days ahead", 72 * time.Hour, true},
		{"three days behind", -72 * time.Hour, true},
		{"years behind", -5 * 365 * 24 * time.Hour, true},
		{"longer ahead than a certificate lives", pki.CertLifetime + time.Hour, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			wrong := func(cfg *port.Config) {
				cfg.Now = func() time.Time { return time.Now().Add(c.off) }
			}
			for _, changes := range [][2]func(*port.Config){{wrong, func(*port.Config) {}}, {func(*port.Config) {}, wrong}} {
				from, to := b.Open(2, changes[0]), b.Open(1, changes[1])
				echo(t, to, port.Raft)
				conn, err := dial(from, to, port.Raft)
				if err == nil {
					_, err = sendHello(conn)
					conn.Close()
				}
				if (err == nil) != c.ok {
					t.Errorf("got error %v, want success: %t", err, c.ok)
				}
			}
		})
	}
}

func TestOnlyJoinNeedsNoCertificate(t *testing.T) {
	b := porttest.New(t, "mail-a")
	p := b.Open(1)
	for _, proto := range []string{port.Raft, port.Link, port.Content, port.Join, port.API} {
		echo(t, p, proto)
	}
	for _, c := range []struct {
		name   string
		protos []string
		min    uint16
		ok     bool
	}{
		{"raft", []string{port.Raft}, 0, false},
		{"link", []string{port.Link}, 0, false},
		{"content", []string{port.Content}, 0, false},
		{"API", []string{port.API}, 0, false},
		{"join", []string{port.Join}, 0, true},
		{"join and raft", []string{port.Join, port.Raft}, 0, false},
		{"raft and join", []string{port.Raft, port.Join}, 0, false},
		{"nothing", nil, 0, false},
		{"unknown", []string{"h2"}, 0, false},
		{"join over TLS 1.2", []string{port.Join}, tls.VersionTLS12, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			raw, err := net.Dial("tcp", p.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			defer raw.Close()
			conn := tls.Client(raw, &tls.Config{InsecureSkipVerify: true, NextProtos: c.protos, MinVersion: c.min, MaxVersion: c.min})
			_, err = io.WriteString(conn, "hello\n")
			var b [1]byte
			if err == nil {
				_, err = io.ReadFull(conn, b[:])
			}
			if (err == nil && b[0] == 0) != c.ok {
				t.Fatalf("%v, first byte %d", err, b[0])
			}
		})
	}
}

func TestRemovedMemberIsRejectedOnBothSides(t *testing.T) {
	b := porttest.New(t, "mail-a")
	var removed atomic.Bool
	allow := func(id pki.Identity, _ string) error {
		if removed.Load() && id.Name == "m2" {
			return errors.New("m2 was removed from the boundary")
		}
		return nil
	}
	one := b.Open(1, func(c *port.Config) { c.Allow = allow })
	two := b.Open(2)
	echo(t, one, port.Link)
	echo(t, two, port.Link)
	in, err := dial(two, one, port.Link)
	if err != nil {
		t.Fatal(err)
	}
	out, err := dial(one, two, port.Link)
	if err != nil {
		t.Fatal(err)
	}
	removed.Store(true)
	one.Drop(func(id pki.Identity) bool { return id.Name == "m2" })
	for _, c := range []net.Conn{in, out} {
		if _, err := c.Read(make([]byte, 1)); err == nil {
			t.Error("the removed member's connection is still open")
		}
	}
	_, err = dial(two, one, port.Link)
	if !errors.Is(err, port.ErrRejected) || !strings.Contains(err.Error(), "m2 was removed") {
		t.Errorf("dial from the removed member: got %v, want the rejection reason", err)
	}
	if _, err := dial(one, two, port.Link); err == nil || !strings.Contains(err.Error(), "m2 was removed") {
		t.Errorf("dial to the removed member: got %v, want the rejection reason", err)
	}
}

func TestRecheckClosesOnlyConnectionsOfARemovedCA(t *testing.T) {
	old, fresh := porttest.New(t, "mail-a"), porttest.New(t, "mail-a")
	both := func(c port.Credentials) port.Credentials {
		c.CA = x509.NewCertPool()
		for _, ca := range []*pki.CA{old.CA, fresh.CA} {
			cert, err := x509.ParseCertificate(ca.Cert())
			if err != nil {
				t.Fatal(err)
			}
			c.CA.AddCert(cert)
		}
		return c
	}
	var creds atomic.Pointer[port.Credentials]
	c := both(fresh.Issue(fresh.Member(1), pki.CertLifetime))
	creds.Store(&c)
	one := old.Open(1, func(c *port.Config) { c.Credentials = func() port.Credentials { return *creds.Load() } })
	behind, renewed := both(old.Issue(old.Member(2), pki.CertLifetime)), both(fresh.Issue(fresh.Member(3), pki.CertLifetime))
	two := old.Open(2, func(c *port.Config) { c.Credentials = func() port.Credentials { return behind } })
	three := old.Open(3, func(c *port.Config) { c.Credentials = func() port.Credentials { return renewed } })
	echo(t, one, port.Link)
	cut, err := dial(two, one, port.Link)
	if err != nil {
		t.Fatal(err)
	}
	stays, err := dial(three, one, port.Link)
	if err != nil {
		t.Fatal(err)
	}
	dropped := c
	dropped.CA = fresh.Pool
	creds.Store(&dropped)
	one.Recheck()
	if _, err := cut.Read(make([]byte, 1)); err == nil {
		t.Error("a connection with a certificate from the old CA is still open")
	}
	if _, err := sendHello(stays); err != nil {
		t.Errorf("a connection with a certificate from the new CA was closed: %v", err)
	}
	if _, err := dial(two, one, port.Link); err == nil {
		t.Error("a certificate from the old CA was accepted")
	}
	if _, err := dial(one, two, port.Link); !errors.Is(err, port.ErrCA) || !strings.Contains(err.Error(), "boundary token --replace") {
		t.Errorf("dial to a member with an old certificate: got %v, want ErrCA with a suggested command", err)
	}
}

func TestRenewedCertificateIsUsedWithoutRestart(t *testing.T) {
	b := porttest.New(t, "mail-a")
	var creds atomic.Pointer[port.Credentials]
	expired, good := b.Issue(b.Member(1), -time.Hour), b.Issue(b.Member(1), pki.CertLifetime)
	creds.Store(&expired)
	one := b.Open(1, func(c *port.Config) { c.Credentials = func() port.Credentials { return *creds.Load() } })
	two := b.Open(2)
	echo(t, one, port.Raft)
	echo(t, two, port.Raft)
	for _, want := range []bool{false, true} {
		for name, ports := range map[string][2]*port.Port{"in": {two, one}, "out": {one, two}} {
			c, err := dial(ports[0], ports[1], port.Raft)
			if (err == nil) != want {
				t.Errorf("%s, renewed %v: %v", name, want, err)
			}
			if err == nil {
				c.Close()
			}
		}
		creds.Store(&good)
	}
}

func TestProtocolWithoutListenerIsRejected(t *testing.T) {
	b := porttest.New(t, "mail-a")
	one, two := b.Open(1), b.Open(2)
	l := one.Listener(port.Raft)
	l.Close()
	if _, err := l.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("accept after close: %v", err)
	}
	_, err := dial(two, one, port.Raft)
	if !errors.Is(err, port.ErrRejected) || !strings.Contains(err.Error(), "currently unavailable") {
		t.Errorf("got error %v, want ErrRejected with the reason", err)
	}
	echo(t, one, port.Raft) // a new listener is allowed after the old one is closed
	c, err := dial(two, one, port.Raft)
	if err != nil {
		t.Fatal(err)
	}
	c.Close()
}

func TestAcceptBacklogIsLimited(t *testing.T) {
	b := porttest.New(t, "mail-a")
	one, two := b.Open(1), b.Open(2)
	l := one.Listener(port.Raft)
	for i := range 65 {
		_, err := dial(two, one, port.Raft)
		if i < 64 && err != nil {
			t.Fatal(err)
		}
		if i == 64 && !errors.Is(err, port.ErrRejected) {
			t.Fatalf("connection 65: %v, want ErrRejected", err)
		}
	}
	if _, err := l.Accept(); err != nil {
		t.Fatal(err)
	}
	if _, err := dial(two, one, port.Raft); err != nil {
		t.Fatalf("still rejected after another connection was accepted: %v", err)
	}
}

func TestIncompleteHandshakesAreClosedWithoutBlockingOthers(t *testing.T) {
	b := porttest.New(t, "mail-a")
	one, began := b.Open(1, func(c *port.Config) { c.HandshakeTimeout = 100 * time.Millisecond }), time.Now()
	echo(t, one, port.Raft)
	for name, start := range map[string][]byte{
		"nothing": nil,
		"a byte":  {22},
		"a part":  {22, 3, 1, 2, 0, 1, 0, 1, 252, 3, 3},
		"garbage": bytes.Repeat([]byte("\x00\xffGET / HTTP/1.1\r\n"), 100),
		"huge":    {22, 3, 1, 0xff, 0xff, 1, 0xff, 0xff, 0xff},
	} {
		raw, err := net.Dial("tcp", one.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		raw.Write(start)
		if _, err := io.Copy(io.Discard, raw); err != nil {
			t.Logf("%s: %v", name, err) // a reset is fine too
		}
		raw.Close()
	}
	two := b.Open(2)
	for { // the new handshake has the same short timeout
		c, err := dial(two, one, port.Raft)
		if err == nil {
			c.Close()
			return
		}
		if time.Since(began) > time.Minute {
			t.Fatal(err)
		}
	}
}

func TestTooManyHandshakesAbortTheOldest(t *testing.T) {
	b := porttest.New(t, "mail-a")
	one := b.Open(1, func(c *port.Config) { c.MaxHandshakes, c.HandshakeTimeout = 3, time.Hour })
	echo(t, one, port.Raft)
	var silent []net.Conn
	for range 10 {
		c, err := net.Dial("tcp", one.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		silent = append(silent, c)
	}
	c, err := dial(b.Open(2), one, port.Raft)
	if err != nil {
		t.Fatal(err)
	}
	c.Close()
	if _, err := silent[0].Read(make([]byte, 1)); err == nil {
		t.Fatal("the oldest handshake was not aborted")
	}
}

func TestDialHonorsContextDuringHandshake(t *testing.T) {
	b := porttest.New(t, "mail-a")
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		c, err := l.Accept()
		if err == nil {
			c.Read(make([]byte, 1))
			cancel()
			io.Copy(io.Discard, c)
			c.Close()
		}
	}()
	if _, err := b.Open(1).Dial(ctx, l.Addr().String(), port.Raft); !errors.Is(err, context.Canceled) {
		t.Fatalf("got error %v, want %v", err, context.Canceled)
	}
}

// The API must not speak HTTP/2, regardless of what the client offers or sends.
func TestAPISpeaksHTTP1Only(t *testing.T) {
	b := porttest.New(t, "mail-a")
	one, two := b.Open(1), b.Open(2)
	type key struct{}
	srv := &http.Server{
		ConnContext: func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, key{}, c) },
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			io.WriteString(w, r.Proto+" "+r.Context().Value(key{}).(*port.Conn).Peer().Name)
		}),
	}
	l := one.Listener(port.API)
	done := make(chan error)
	go func() { done <- srv.Serve(l) }()
	defer func() { srv.Close(); <-done }()

	op := b.Issue(pki.Identity{Boundary: "mail-a", Role: pki.RoleClient, Name: "op"}, pki.CertLifetime)
	stock := func(protocols *http.Protocols) *http.Transport {
		return &http.Transport{Protocols: protocols, TLSClientConfig: &tls.Config{Certificates: []tls.Certificate{op.Cert}, InsecureSkipVerify: true}}
	}
	ours := func(_ context.Context, _, addr string) (net.Conn, error) {
		return two.Dial(context.Background(), addr, port.API)
	}
	var both, http2, notNegotiated http.Protocols
	both.SetHTTP1(true)
	both.SetHTTP2(true)
	http2.SetHTTP2(true)
	notNegotiated.SetUnencryptedHTTP2(true)
	for _, c := range []struct {
		name, scheme string
		client       *http.Transport
		want         string // empty for no response
	}{
		{"our own client", "http", &http.Transport{DialContext: ours}, "HTTP/1.1 m2"},
		{"a client that prefers HTTP/2", "https", stock(&both), "HTTP/1.1 op"},
		{"a client that has only HTTP/2", "https", stock(&http2), ""},
		{"HTTP/2 that was not negotiated", "http", &http.Transport{DialContext: ours, Protocols: &notNegotiated}, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			defer c.client.CloseIdleConnections()
			resp, err := (&http.Client{Transport: c.client}).Get(c.scheme + "://" + one.Addr().String() + "/")
			if err != nil {
				if c.want != "" {
					t.Error(err)
				}
				return
			}
			defer resp.Body.Close()
			if body, _ := io.ReadAll(resp.Body); string(body) != c.want {
				t.Errorf("got %q, want %q", body, c.want)
			}
		})
	}
}

// A removed client must be rejected during the handshake, before any server
// reads data from it.
func TestRemovedClientFailsInHandshake(t *testing.T) {
	b := porttest.New(t, "mail-a")
	server := b.Open(1, func(c *port.Config) {
		c.Allow = func(peer pki.Identity, _ string) error {
			if peer.Name == "removed" {
				return errors.New("the client was removed")
			}
			return nil
		}
	})
	echo(t, server, port.API)
	for name, alert := range map[string]string{"op": "", "removed": "remote error: tls: bad certificate"} {
		creds := b.Issue(pki.Identity{Boundary: "mail-a", Role: pki.RoleClient, Name: name}, pki.CertLifetime)
		from := b.Open(2, func(c *port.Config) { c.Credentials = func() port.Credentials { return creds } })
		conn, err := dial(from, server, port.API)
		if err != nil {
			t.Fatal(err) // with TLS 1.3, the client sees the rejection on its first read
		}
		got := ""
		if _, err := sendHello(conn); err != nil {
			got = err.Error()
		}
		conn.Close()
		if got != alert {
			t.Errorf("client %q: got error %q, want %q", name, got, alert)
		}
	}
}

func TestCloseClosesAllConnections(t *testing.T) {
	b := porttest.New(t, "mail-a")
	one, two := b.Open(1), b.Open(2)
	l := one.Listener(port.Raft)
	c, err := dial(two, one, port.Raft)
	if err != nil {
		t.Fatal(err)
	}
	in, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	if err := one.Close(); err != nil {
		t.Fatal(err)
	}
	for _, c := range []net.Conn{c, in} {
		if _, err := c.Read(make([]byte, 1)); err == nil {
			t.Error("a connection is still open")
		}
	}
	if _, err := l.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Error(err)
	}
	if _, err := dial(one, two, port.Raft); !errors.Is(err, net.ErrClosed) {
		t.Errorf("dial after Close: %v, want %v", err, net.ErrClosed)
	}
	if err := one.Close(); err != nil {
		t.Error(err)
	}
}

func TestConnectionsOfOneClientAreLimited(t *testing.T) {
	b := porttest.New(t, "mail-a")
	one := b.Open(1)
	echo(t, one, port.API)
	connect := func(name string) *tls.Conn {
		cert := b.Issue(pki.Identity{Boundary: "mail-a", Role: pki.RoleClient, Name: name}, pki.CertLifetime).Cert
		config := &tls.Config{Certificates: []tls.Certificate{cert}, InsecureSkipVerify: true, NextProtos: []string{port.API}}
		c, err := tls.Dial("tcp", one.Addr().String(), config)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c
	}
	const tried = 33
	closed := make(chan struct{}, tried)
	for range tried {
		c := connect("monitor")
		go func() {
			io.Copy(io.Discard, c)
			closed <- struct{}{}
		}()
	}
	select {
	case <-closed:
	case <-time.After(time.Minute):
		t.Fatalf("all %d connections stayed open", tried)
	}
	if got, err := sendHello(connect("other")); got != "other sent hello\n" {
		t.Errorf("another client got %q, %v", got, err)
	}
}
