package remote

import (
	"context"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"mailraft/deliver"
	"mailraft/deliver/mx"
	"mailraft/internal/directory"
)

// newResolver returns a resolver backed by the given records.
func newResolver(t *testing.T, lines ...string) *mx.Resolver {
	t.Helper()
	p, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &dns.Server{PacketConn: p, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, m *dns.Msg) {
		reply := new(dns.Msg)
		reply.SetReply(m)
		for _, l := range lines {
			if rr, err := dns.NewRR(l); err == nil && rr.Header().Name == m.Question[0].Name && rr.Header().Rrtype == m.Question[0].Qtype {
				reply.Answer = append(reply.Answer, rr)
			}
		}
		_ = w.WriteMsg(reply)
	})}
	started := make(chan struct{})
	s.NotifyStartedFunc = func() { close(started) }
	go s.ActivateAndServe()
	<-started
	t.Cleanup(func() { _ = s.Shutdown() })
	return &mx.Resolver{Servers: []string{p.LocalAddr().String()}, IsSelf: func(name string, _ netip.Addr) bool { return name == "m1.example.test" }}
}

var zone = []string{
	"two-hosts.test. 60 IN MX 10 a.hosts.test.", "two-hosts.test. 60 IN MX 20 b.hosts.test.",
	"one-host.test. 60 IN MX 10 a.hosts.test.",
	"null.test. 60 IN MX 0 .",
	"own.test. 60 IN MX 10 m1.example.test.",
	"a.hosts.test. 60 IN A 127.0.0.2", "b.hosts.test. 60 IN A 127.0.0.3",
}

// listenAsHosts serves the fakes on the same port at 127.0.0.2, 127.0.0.3 and
// so on. A nil fake refuses connections.
func listenAsHosts(t *testing.T, fakes ...*fakeServer) (port string) {
	t.Helper()
	for range 10 {
		var open []net.Listener
		port = "0"
		err := error(nil)
		for i := range fakes {
			var l net.Listener
			if l, err = net.Listen("tcp", net.JoinHostPort(netip.AddrFrom4([4]byte{127, 0, 0, byte(i + 2)}).String(), port)); err != nil {
				break
			}
			open = append(open, l)
			_, port, _ = net.SplitHostPort(l.Addr().String())
		}
		if err == nil {
			for i, l := range open {
				if fakes[i] == nil {
					l.Close()
				} else {
					fakes[i].serve(t, l)
				}
			}
			return port
		}
		for _, l := range open {
			l.Close()
		}
	}
	t.Fatal("no port is free on all addresses")
	return ""
}

// mxTransport returns a transport that resolves a.hosts.test and b.hosts.test
// to the fakes.
func mxTransport(t *testing.T, fakes ...*fakeServer) *Transport {
	tr := newTransport(t)
	tr.MXPort = listenAsHosts(t, fakes...)
	tr.MX = newResolver(t, zone...)
	return tr
}

func TestDeliveryByMX(t *testing.T) {
	a, b := &fakeServer{}, &fakeServer{}
	tr := mxTransport(t, a, b)
	for range 2 {
		answers := send(t, tr, newAttempt("mx:two-hosts.test", "x@two-hosts.test"))
		wantResults(t, answers, "250")
		if got := answers[0].Remote; !strings.HasPrefix(got, "a.hosts.test[127.0.0.2]:") {
			t.Errorf("delivered to %s", got)
		}
	}
	a.wantConnections(t, 1)
	b.wantConnections(t, 0)
}

func TestDomainWithoutMailServer(t *testing.T) {
	tr := mxTransport(t)
	for domain, want := range map[string]string{"null.test": "556", "own.test": "554", "unknown.test": "550"} {
		wantResults(t, send(t, tr, newAttempt("mx:"+domain, "x@"+domain)), want)
	}
	tr.MX = nil
	wantResults(t, send(t, tr, newAttempt("mx:one-host.test", "x@one-host.test")), "451d")
}

// Recipients deferred by the first host are tried at the second, unless the
// first may already have the message.
func TestSecondHost(t *testing.T) {
	const x, y = "x@two-hosts.test", "y@two-hosts.test"
	for name, c := range map[string]struct {
		first *fakeServer
		hop   directory.NextHop
		want  string // results for x and y
		by    string // host that replied for y
	}{
		"first works":                    {&fakeServer{}, directory.NextHop{}, "250 250", "a.hosts.test"},
		"connection refused":             {nil, directory.NextHop{}, "250 250", "b.hosts.test"},
		"temporary refusal to greet":     {&fakeServer{script: script{"connect": "421 4.3.2 later"}}, directory.NextHop{}, "250 250", "b.hosts.test"},
		"permanent refusal to greet":     {&fakeServer{script: script{"connect": "554 5.3.2 no service"}}, directory.NextHop{}, "250 250", "b.hosts.test"},
		"421 after MAIL":                 {&fakeServer{script: script{"MAIL": "421 4.3.2 later"}}, directory.NextHop{}, "250 250", "b.hosts.test"},
		"disk full":                      {&fakeServer{script: script{"MAIL": "452 4.3.1 later"}}, directory.NextHop{}, "250 250", "b.hosts.test"},
		"421 after final dot":            {&fakeServer{script: script{"DOT": "421 4.7.0 suspicious"}}, directory.NextHop{}, "250 250", "b.hosts.test"},
		"connection lost after RCPT":     {&fakeServer{script: script{"RCPT " + x: "550 5.1.1 no", "RCPT " + y: hangUp}}, directory.NextHop{}, "550 250", "b.hosts.test"},
		"greylisting":                    {&fakeServer{script: script{"RCPT " + x: "450 4.7.1 later"}}, directory.NextHop{}, "250 250", "a.hosts.test"},
		"451 after final dot":            {&fakeServer{script: script{"DOT": "451 4.3.0 later"}}, directory.NextHop{}, "250 250", "b.hosts.test"},
		"message refused":                {&fakeServer{script: script{"DOT": "554 5.7.1 no"}}, directory.NextHop{}, "554 554", "a.hosts.test"},
		"connection lost within message": {&fakeServer{script: script{"BODY": hangUp}}, directory.NextHop{}, "250 250", "b.hosts.test"},
		"connection lost after message":  {&fakeServer{script: script{"DOT": hangUp}}, directory.NextHop{}, "451u 451u", "a.hosts.test"},
		"no TLS, but required":           {&fakeServer{}, directory.NextHop{TLS: directory.TLSRequired}, "250 250", "b.hosts.test"},
	} {
		t.Run(name, func(t *testing.T) {
			second := &fakeServer{}
			if c.hop.TLS != 0 {
				second.tls = serverTLS(t)
			}
			tr := mxTransport(t, c.first, second)
			tr.Hop = func(addr directory.Addr) directory.NextHop { c.hop.Address = addr; return c.hop }
			a := newAttempt("mx:two-hosts.test", x, y)
			if c.first != nil && c.first.script["BODY"] != "" { // a small message may end before the server hangs up
				openSmall := a.Open
				a.Open = func() (io.ReadSeekCloser, error) {
					a.Open = openSmall // the second host reads it all, which is slow under the race detector
					return &largeContent{left: 64 << 20}, nil
				}
			}
			answers := send(t, tr, a)
			wantResults(t, answers, c.want)
			if got := answers[1].Remote; !strings.HasPrefix(got, c.by) {
				t.Errorf("got a reply from %s, want %s", got, c.by)
			}
			for _, m := range second.messages() {
				if slices.Contains(m.to, y) != (c.by == "b.hosts.test") {
					t.Errorf("the second host got the message for %v", m.to)
				}
			}
		})
	}
}

func TestHostThatIsDownIsSkippedForAllDomains(t *testing.T) {
	a := &fakeServer{script: script{"connect": hangUp}}
	tr := mxTransport(t, a, &fakeServer{})
	wantResults(t, send(t, tr, newAttempt("mx:one-host.test", "x@one-host.test")), "451d")
	a.wantConnections(t, 1)
	wantResults(t, send(t, tr, newAttempt("mx:two-hosts.test", "x@two-hosts.test")), "250")
	a.wantConnections(t, 1)

	last := newAttempt("mx:one-host.test", "x@one-host.test")
	last.IsLastAttempt = true
	wantResults(t, send(t, tr, last), "451d")
	a.wantConnections(t, 2) // the host is tried once more before the message expires
}

func TestOneDomainsSettingsDoNotMarkSharedHostAsDown(t *testing.T) {
	for name, c := range map[string]struct {
		host *fakeServer
		hop  directory.NextHop
		want string
	}{
		"no STARTTLS":           {&fakeServer{}, directory.NextHop{TLS: directory.TLSRequired}, "451d"},
		"untrusted certificate": {&fakeServer{tls: serverTLS(t)}, directory.NextHop{TLS: directory.TLSVerified}, "451d"},
		"530":                   {&fakeServer{script: script{"MAIL": "530 5.7.0 use STARTTLS"}}, directory.NextHop{}, "451"},
	} {
		t.Run(name, func(t *testing.T) {
			tr := mxTransport(t, c.host, nil)
			tr.Hop = func(addr directory.Addr) directory.NextHop { c.hop.Address = addr; return c.hop }
			wantResults(t, send(t, tr, newAttempt("mx:two-hosts.test", "x@two-hosts.test")), c.want)

			tr.Hop = nil
			c.host.setScript(nil)
			wantResults(t, send(t, tr, newAttempt("mx:one-host.test", "x@one-host.test")), "250")
		})
	}
}

// A provider may throttle one sender. That must not block other senders' mail,
// even if the provider's second host is unreachable.
func TestOnlyMailboxServerIsDownAfterFailedTransaction(t *testing.T) {
	for _, step := range []string{"MAIL", "RCPT x@two-hosts.test", "DATA", "DOT"} {
		const limited = "421 4.7.28 this sender is rate limited"
		f := &fakeServer{script: script{step: limited, "RCPT postmaster@two-hosts.test": limited}}
		tr := mxTransport(t, f, nil)
		addr := "smtp://127.0.0.2:" + tr.MXPort
		wantResults(t, send(t, tr, newAttempt(addr, "x@two-hosts.test")), "421d")
		wantResults(t, send(t, tr, newRelayAttempt(addr, "x@two-hosts.test")), "421")
		wantResults(t, send(t, tr, newAttempt("mx:two-hosts.test", "x@two-hosts.test")), "421")
		f.setScript(nil)
		wantResults(t, send(t, tr, newAttempt("mx:two-hosts.test", "x@two-hosts.test")), "250")
	}
}

func newRelayAttempt(addr string, to ...string) *deliver.Attempt {
	a := newAttempt(addr, to...)
	a.Destination.Database = ""
	return a
}

func TestNextHopFallbackAddresses(t *testing.T) {
	greets421, defers := script{"connect": "421 4.3.2 later"}, script{"DOT": "451 4.3.0 later"}
	for name, c := range map[string]struct {
		scripts     [3]script
		want        string
		connections [3]int
	}{
		"first works":       {want: "250", connections: [3]int{1, 0, 0}},
		"two do not greet":  {scripts: [3]script{greets421, greets421}, want: "250", connections: [3]int{1, 1, 1}},
		"none greets":       {scripts: [3]script{greets421, greets421, greets421}, want: "451d", connections: [3]int{1, 1, 1}},
		"first defers":      {scripts: [3]script{defers}, want: "250", connections: [3]int{1, 1, 0}},
		"two defer":         {scripts: [3]script{defers, defers}, want: "451", connections: [3]int{1, 1, 0}},
		"only first greets": {scripts: [3]script{defers, greets421, greets421}, want: "451", connections: [3]int{1, 1, 1}},
		"result in doubt":   {scripts: [3]script{{"DOT": hangUp}}, want: "451u", connections: [3]int{1, 0, 0}},
	} {
		t.Run(name, func(t *testing.T) {
			fakes := []*fakeServer{{script: c.scripts[0]}, {script: c.scripts[1]}, {script: c.scripts[2]}}
			tr := mxTransport(t, fakes...)
			tr.LookupIP = func(context.Context, string, string) ([]netip.Addr, error) {
				return []netip.Addr{netip.MustParseAddr("::ffff:127.0.0.2"), netip.MustParseAddr("127.0.0.3"), netip.MustParseAddr("127.0.0.4")}, nil
			}
			wantResults(t, send(t, tr, newRelayAttempt("smtp://127.0.0.2:"+tr.MXPort, "x@x.test")), c.want)
			for i, f := range fakes {
				f.wantConnections(t, c.connections[i])
			}
		})
	}
}

func TestServerWithoutFreeConnectionIsBusy(t *testing.T) {
	for greeting, busy := range map[string]bool{"421 4.7.0 too many connections": true, hangUp: false} {
		f := &fakeServer{script: script{"connect": greeting}}
		attempt := newAttempt("smtp://"+f.listen(t), "a@x.test")
		attempt.Destination.Database = "" // the server belongs to another mail system

		answers := send(t, newTransport(t), attempt)
		wantResults(t, answers, "451d")
		if answers[0].Busy != busy {
			t.Errorf("greeting %q: busy %t, want %t", greeting, answers[0].Busy, busy)
		}
	}
}

func TestMailboxServerThatHangsUpWithoutGreetingIsBusy(t *testing.T) {
	f := &fakeServer{script: script{"connect": hangUp}}
	answers := send(t, newTransport(t), newAttempt("lmtp://"+f.listen(t), "a@x.test"))
	wantResults(t, answers, "451d")
	if !answers[0].Busy {
		t.Error("the result isn't marked Busy")
	}
}

// deliverDuring runs second in the middle of a delivery to one-host.test, and
// returns second's results.
func deliverDuring(t *testing.T, tr *Transport, second *deliver.Attempt) (answers []deliver.RecipientResult) {
	t.Helper()
	first := newAttempt("mx:one-host.test", "x@one-host.test")
	first.BeginFinalStep = func() error {
		answers = send(t, tr, second)
		return nil
	}
	wantResults(t, send(t, tr, first), "250")
	return answers
}

func wantNotTried(t *testing.T, answers []deliver.RecipientResult) {
	t.Helper()
	wantResults(t, answers, "0")
	if !answers[0].Busy {
		t.Error("the result isn't marked Busy")
	}
}

func TestConnectionLimitOfHostIsSharedByDomains(t *testing.T) {
	tr := mxTransport(t, &fakeServer{}, nil)
	tr.MaxHostConns = 1
	wantNotTried(t, deliverDuring(t, tr, newAttempt("mx:one-host.test", "y@one-host.test")))
	wantResults(t, send(t, tr, newAttempt("mx:one-host.test", "y@one-host.test")), "250")
}

// The first host is at its connection limit and the second is down. The message
// must not expire, because the first host hasn't been tried.
func TestMessageDoesNotExpireWhileAHostIsFull(t *testing.T) {
	tr := mxTransport(t, &fakeServer{}, nil)
	tr.MaxHostConns = 1
	last := newAttempt("mx:two-hosts.test", "y@two-hosts.test")
	last.IsLastAttempt = true
	wantNotTried(t, deliverDuring(t, tr, last))
}

// If a host refuses our only connection, that counts as an attempt, so the
// message can expire.
func TestMessageExpiresIfHostRefusesConnection(t *testing.T) {
	tr := mxTransport(t, &fakeServer{script: script{"connect": "421 4.3.2 later"}}, nil)
	a := newAttempt("mx:one-host.test", "x@one-host.test")
	a.IsLastAttempt = true
	for range 3 {
		wantResults(t, send(t, tr, a), "451d")
	}
}

const hostAddr = "192.0.2.1:25"

func wantState(t *testing.T, h *hostTable, last bool, want hostState) {
	t.Helper()
	if got, _ := h.acquire(hostAddr, 2, last); got != want {
		t.Errorf("state %d, want %d", got, want)
	}
}

func TestHostLimitIsLowerAfterRefusedConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h hostTable
		wantState(t, &h, false, hostReady)
		wantState(t, &h, false, hostReady)
		wantState(t, &h, false, hostFull)
		if full := h.release(hostAddr, &deliver.RecipientResult{Busy: true}); !full {
			t.Error("a refused connection counted as a failure while another was open")
		}
		wantState(t, &h, false, hostFull)
		h.release(hostAddr, nil)
		time.Sleep(2 * time.Minute)
		wantState(t, &h, false, hostReady)
		wantState(t, &h, false, hostReady)
	})
}

func TestOneDeliveryTriesHostThatWasDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h hostTable
		down := &deliver.RecipientResult{Down: true}
		wantState(t, &h, false, hostReady)
		h.release(hostAddr, down)
		wantState(t, &h, false, hostDown)
		wantState(t, &h, true, hostReady) // a message's last attempt
		h.release(hostAddr, down)
		time.Sleep(time.Minute)
		wantState(t, &h, false, hostReady)
		wantState(t, &h, false, hostDown) // until the other delivery finishes
		h.release(hostAddr, nil)
		wantState(t, &h, false, hostReady)
	})
}
