package frontend

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail/reply"

	"github.com/hashicorp/go-hclog"
)

// fakeMember sends a greeting containing its site and the PROXY header. Once
// the client has closed its side of the connection, it echoes the remaining
// input.
type fakeMember struct {
	Member
	listener  net.Listener
	isDrained atomic.Bool
	hangs     atomic.Bool
	refusal   atomic.Value // string that replaces the greeting if nonempty
}

func startMember(t *testing.T, site string) *fakeMember {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	m := &fakeMember{listener: l}
	health := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if m.hangs.Load() {
			<-t.Context().Done()
		}
		if m.isDrained.Load() || r.FormValue("port") == "" {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	t.Cleanup(func() { l.Close(); health.Close() })
	m.Member = Member{SMTP: l.Addr().String(), HTTP: health.Listener.Addr().String(), Site: site}
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				r := bufio.NewReader(conn)
				header, _ := r.ReadString('\n')
				if refusal, _ := m.refusal.Load().(string); refusal != "" {
					fmt.Fprintf(conn, "%s\r\n", refusal)
					return
				}
				fmt.Fprintf(conn, "220 %s %s", site, header)
				rest, _ := io.ReadAll(r)
				conn.Write(rest)
			}()
		}
	}()
	return m
}

// startFrontend starts a frontend in site "near" with a limit of 20 sessions.
// Its second listener uses implicit TLS.
func startFrontend(t *testing.T, members ...*fakeMember) *Frontend {
	l := Listener{Listen: "127.0.0.1:0"}
	for _, m := range members {
		l.Members = append(l.Members, m.Member)
	}
	c := Config{Site: "near", MaxSessions: 20, Listeners: []Listener{l, l}}
	c.Listeners[1].ImplicitTLS = true
	c.HTTP.Listen = "127.0.0.1:0"
	f, err := Start(c, new(Sessions), hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(f.Stop)
	for _, p := range f.ports {
		for _, m := range p.members {
			await(t, "a member is ready", m.ready.Load)
		}
	}
	return f
}

func await(t *testing.T, what string, isDone func() bool) {
	t.Helper()
	for range 6000 {
		if isDone() {
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
	t.Fatalf("timed out waiting until %s", what)
}

// connect dials p from 127.0.0.host, and returns the connection and the first
// line received.
func connect(t *testing.T, p *port, host byte) (*net.TCPConn, string) {
	t.Helper()
	conn, err := net.DialTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, host)}, p.ln.Addr().(*net.TCPAddr))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(2 * time.Minute))
	line, _ := bufio.NewReader(conn).ReadString('\n')
	return conn, strings.TrimSpace(line)
}

func getHealth(f *Frontend, path string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	f.healthServer.Handler.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
	return w
}

func TestSessionPassesUnchangedAndSurvivesAReload(t *testing.T) {
	f := startFrontend(t, startMember(t, "near"))
	conn, greeting := connect(t, f.ports[0], 9)
	from, to := normalizeAddr(conn.LocalAddr()), normalizeAddr(conn.RemoteAddr())
	if want := fmt.Sprintf("220 near PROXY TCP4 127.0.0.9 127.0.0.1 %d %d", from.Port(), to.Port()); greeting != want {
		t.Errorf("got %q, want %q", greeting, want)
	}
	f.Stop()
	sent := strings.Repeat("\x16\x03\x00\xff\r\n.\r\n", 100_000)
	io.WriteString(conn, sent)
	conn.CloseWrite()
	if got, err := io.ReadAll(conn); err != nil || string(got) != sent {
		t.Errorf("echoed %d of %d bytes: %v", len(got), len(sent), err)
	}
	await(t, "the session is no longer counted", func() bool { return f.sessions.count() == 0 })
}

func TestClientGetsTheNearestReadyMember(t *testing.T) {
	far, near := startMember(t, "far"), startMember(t, "near")
	f := startFrontend(t, far, near)
	host := byte(1)
	expect := func(p *port, want string) {
		t.Helper()
		for range 3 {
			host++
			if _, got := connect(t, p, host); !strings.HasPrefix(got, want) || want == "" && got != "" {
				t.Errorf("got %q, want %q", got, want)
			}
		}
	}
	expect(f.ports[0], "220 near")
	if w := getHealth(f, "/readyz"); w.Code != http.StatusOK {
		t.Errorf("/readyz returned %d, want 200", w.Code)
	}
	near.isDrained.Store(true)
	expect(f.ports[0], "220 far")
	far.isDrained.Store(true)
	expect(f.ports[0], reply.NoMember.Reply().String())
	expect(f.ports[1], "")
	await(t, "/readyz fails", func() bool { return getHealth(f, "/readyz").Code == http.StatusServiceUnavailable })
	if got := getHealth(f, "/metrics").Body.String(); !strings.Contains(got, `mailraft_frontend_refused_total{listener="127.0.0.1:0"} 3`) {
		t.Errorf("metrics didn't count the rejected clients:\n%s", got)
	}
	near.listener.Close()
	near.isDrained.Store(false)
	far.isDrained.Store(false)
	expect(f.ports[0], "220 far")
}

// pollAll refreshes the frontend's view of its members. The frontend's own poll
// may overwrite it with an older result.
func pollAll(f *Frontend) {
	for _, p := range f.ports {
		for _, m := range p.members {
			m.poll(time.Minute)
		}
	}
}

func TestMemberThatRejectsProxyHeaderGetsNoSessions(t *testing.T) {
	unlisted := reply.ProxyUnlisted.Reply().String()
	for name, refusal := range map[string]string{
		"instead of the greeting": unlisted,
		"after the greeting":      "220 near\r\n" + unlisted,
	} {
		t.Run(name, func(t *testing.T) {
			far, near := startMember(t, "far"), startMember(t, "near")
			f := startFrontend(t, far, near)
			awaitGreeting := func(want string) {
				await(t, "a client gets "+want, func() bool {
					pollAll(f)
					conn, got := connect(t, f.ports[0], 1)
					conn.Close()
					return strings.HasPrefix(got, want)
				})
			}

			near.refusal.Store(refusal)
			awaitGreeting("220 far")

			near.refusal.Store("")
			awaitGreeting("220 near")
		})
	}
}

func TestRejectedProxyHeaderIsReported(t *testing.T) {
	m := startMember(t, "near")
	f := startFrontend(t, m)
	m.refusal.Store(reply.ProxyUnlisted.Reply().String())
	awaitHealth := func(path, want string) (w *httptest.ResponseRecorder) {
		await(t, path+" shows "+want, func() bool {
			pollAll(f)
			w = getHealth(f, path)
			return strings.Contains(w.Body.String(), want)
		})
		return w
	}

	if w := awaitHealth("/readyz", "no member is accepting mail"); w.Code != http.StatusServiceUnavailable {
		t.Errorf("/readyz returned %d, want 503", w.Code)
	}
	awaitHealth("/readyz", "proxy-from")
	awaitHealth("/metrics", fmt.Sprintf(`mailraft_frontend_header_refused{listener="127.0.0.1:0",member=%q} 1`, m.SMTP))
}

// The frontend still works, so it must stay ready.
func TestRejectedReloadIsReported(t *testing.T) {
	f := startFrontend(t, startMember(t, "near"))
	for _, want := range []bool{false, true} {
		ready, metrics := getHealth(f, "/readyz"), getHealth(f, "/metrics").Body.String()
		if ready.Code != http.StatusOK || strings.Contains(ready.Body.String(), "reload was rejected") != want {
			t.Errorf("/readyz returned %d: %s", ready.Code, ready.Body)
		}
		if strings.Contains(metrics, "\nmailraft_frontend_reload_rejected 1") != want {
			t.Errorf("got metrics:\n%s", metrics)
		}
		f.ReportRejectedReload()
	}
}

func TestUntrustedClientCannotMakeMemberLookUnhealthy(t *testing.T) {
	m := startMember(t, "near")
	f := startFrontend(t, m)

	// A client can trigger the rejection by sending its own header, and can use up
	// the member's connections.
	conn, _ := connect(t, f.ports[0], 1)
	fmt.Fprintf(conn, "%s\r\n", reply.ProxyUnlisted.Reply().String()) // the member echoes it
	conn.CloseWrite()
	io.ReadAll(conn)
	m.refusal.Store(reply.Busy.Reply().String())
	pollAll(f)

	if w := getHealth(f, "/readyz"); w.Code != http.StatusOK {
		t.Errorf("/readyz returned %d, want 200: %s", w.Code, w.Body)
	}
}

func TestOneClientCannotUseUpTheSessions(t *testing.T) {
	f := startFrontend(t, startMember(t, "near"))
	for host := range byte(sessionShares) {
		for _, want := range []string{"220", "220", reply.BusyClient.Reply().String()} {
			if _, got := connect(t, f.ports[0], 1+host); !strings.HasPrefix(got, want) {
				t.Fatalf("client %d got %q, want %q", host, got, want)
			}
		}
	}
}

// Each connection ties up a local port for a minute after it's closed, so the
// session limits alone don't stop a client from using them all.
func TestOneClientCannotUseUpThePorts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const maxSessions = 20
		var sessions Sessions
		from := func(host byte) *session {
			return &session{network: netip.PrefixFrom(netip.AddrFrom4([4]byte{192, 0, 2, host}), 32)}
		}
		expectAdmitted := func(host byte, want int) {
			t.Helper()
			got := 0
			for range 10_000 {
				sess := from(host)
				if _, rejection := sessions.acquire(sess, maxSessions); rejection == nil {
					got++
					sessions.release(sess)
				}
			}
			if got != want {
				t.Errorf("client %d had %d connections admitted, want %d", host, got, want)
			}
		}

		expectAdmitted(1, 6000)
		expectAdmitted(2, 6000)

		// Rejected connections don't delay the client's recovery.
		time.Sleep(time.Second)
		expectAdmitted(1, 100)

		// A rejected connection doesn't evict anyone from a full frontend.
		for n := range byte(maxSessions) {
			sessions.acquire(from(10+n/2), maxSessions)
		}
		evicted, rejection := sessions.acquire(from(1), maxSessions)
		if evicted != nil {
			t.Error("a client over the rate limit evicted a session")
		}
		if want := reply.ConnectionRate.Reply(); rejection == nil || rejection.String() != want.String() {
			t.Errorf("got %v, want %v", rejection, want)
		}
	})
}

func TestFullFrontendEvictsFromTheBusiestClient(t *testing.T) {
	f := startFrontend(t, startMember(t, "near"))
	expect := func(host byte, want string) *net.TCPConn {
		t.Helper()
		conn, got := connect(t, f.ports[0], host)
		if !strings.HasPrefix(got, want) {
			t.Fatalf("client %d got %q, want %q", host, got, want)
		}
		return conn
	}
	for host := range byte(f.cfg.MaxSessions - 2) {
		expect(10+host, "220")
	}
	idle, recent := expect(1, "220"), expect(1, "220")

	// Evicting would only make this client the busiest one instead.
	expect(10, reply.Busy.Reply().String())

	expect(2, "220")
	if _, err := idle.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("the idle session got %v, want a closed connection", err)
	}

	// A client's only session is never evicted.
	expect(3, reply.Busy.Reply().String())

	io.WriteString(recent, "QUIT\r\n")
	recent.CloseWrite()
	if got, err := io.ReadAll(recent); string(got) != "QUIT\r\n" {
		t.Errorf("the more recent session echoed %q: %v", got, err)
	}
	await(t, "only the open sessions are counted", func() bool { return f.sessions.count() == f.cfg.MaxSessions-1 })
}

// distantTransport takes 20 ms to fail each request, and counts them.
type distantTransport struct{ requests atomic.Int64 }

func (d *distantTransport) RoundTrip(*http.Request) (*http.Response, error) {
	d.requests.Add(1)
	time.Sleep(20 * time.Millisecond)
	return &http.Response{StatusCode: http.StatusServiceUnavailable, Body: http.NoBody}, nil
}

// A flood of clients must not build up a queue of health checks. The answer
// can't be cached either, or clients would be sent to a drained member.
func TestConcurrentSessionsShareAHealthCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		transport := new(distantTransport)
		m := &member{HTTP: "127.0.0.1:1", httpClient: &http.Client{Transport: transport}}

		const bursts = 2
		for range bursts {
			var wg sync.WaitGroup
			for range 100 {
				wg.Go(func() {
					if m.tryRelay(&session{}) {
						t.Error("a session was relayed to a member that isn't ready")
					}
				})
			}
			wg.Wait()
		}

		if got := transport.requests.Load(); got != bursts {
			t.Errorf("the member got %d requests, want %d", got, bursts)
		}
	})
}

func TestSessionsOfAHangingMemberAreClosed(t *testing.T) {
	m := startMember(t, "near")
	f := startFrontend(t, m)
	conn, _ := connect(t, f.ports[0], 1)
	m.hangs.Store(true)
	f.ports[0].members[0].poll(time.Millisecond)
	if _, err := conn.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("the client got %v, want a closed connection", err)
	}
}

// addressed is a stub connection that only has addresses.
type addressed struct {
	net.Conn
	remote, local string
}

func (c addressed) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.MustParseAddrPort(c.remote))
}
func (c addressed) LocalAddr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.MustParseAddrPort(c.local))
}

func TestClientsOfAnIPv6Socket(t *testing.T) {
	for c, want := range map[addressed]string{
		{remote: "[::ffff:192.0.2.7]:9", local: "[::ffff:192.0.2.1]:25"}: "PROXY TCP4 192.0.2.7 192.0.2.1 9 25\r\n192.0.2.7/32",
		{remote: "[2001:db8:1:2::7]:9", local: "[fe80::1%eth0]:25"}:      "PROXY TCP6 2001:db8:1:2::7 fe80::1 9 25\r\n2001:db8:1::/48",
	} {
		if got := proxyHeader(c) + clientNetwork(c).String(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// The member is ready, but a firewall or a wrong address keeps the frontend
// from its SMTP port. A frontend that rejects every client must not be ready.
func TestUnreachableSMTPPortIsNotReady(t *testing.T) {
	m := startMember(t, "near")
	f := startFrontend(t, m)
	m.listener.Close()

	if _, got := connect(t, f.ports[0], 1); got != reply.NoMember.Reply().String() {
		t.Fatalf("client got %q, want the no-member reply", got)
	}
	await(t, "/readyz fails", func() bool {
		pollAll(f)
		return getHealth(f, "/readyz").Code == http.StatusServiceUnavailable
	})
}

func TestReadinessOfOneListener(t *testing.T) {
	mx, submission := startMember(t, "near"), startMember(t, "near")
	submission.isDrained.Store(true)
	c := Config{MaxSessions: 20, Listeners: []Listener{
		{Listen: "127.0.0.1:0", Members: []Member{mx.Member}},
		{Listen: "127.0.0.1:0", Members: []Member{submission.Member}},
	}}
	c.HTTP.Listen = "127.0.0.1:0"
	f, err := Start(c, new(Sessions), hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	defer f.Stop()

	query := func(p *port) string { return fmt.Sprint("/readyz?port=", normalizeAddr(p.ln.Addr()).Port()) }
	await(t, "the first listener is ready", func() bool { return getHealth(f, query(f.ports[0])).Code == http.StatusOK })
	for _, path := range []string{query(f.ports[1]), "/readyz", "/readyz?port=1"} {
		if w := getHealth(f, path); w.Code != http.StatusServiceUnavailable {
			t.Errorf("%s returned %d, want 503", path, w.Code)
		}
	}
}
