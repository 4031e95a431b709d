package smtpd

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail/reply"
	"mailraft/smtpd/milter"
)

// fakeResolver reverse-resolves addresses to mx.client.example, which only
// resolves back to 192.0.2.7. There are three exceptions: 192.0.2.9 has no
// name, the lookup for 192.0.2.10 fails, and the one for 192.0.2.11 hangs.
type fakeResolver struct{}

func (fakeResolver) LookupAddr(ctx context.Context, addr string) ([]string, error) {
	switch addr {
	case "192.0.2.9":
		return nil, &net.DNSError{IsNotFound: true}
	case "192.0.2.10":
		return nil, &net.DNSError{IsTemporary: true}
	case "192.0.2.11":
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return []string{"mx.client.example."}, nil
}

func (fakeResolver) LookupNetIP(context.Context, string, string) ([]netip.Addr, error) {
	return []netip.Addr{netip.MustParseAddr("::ffff:192.0.2.7")}, nil
}

func TestProxiedClientGetsForwardConfirmedName(t *testing.T) {
	fake := newFakeMilter(t, 0)
	fake.rules = []rule{{"rcpt", "trap", "reject"}}
	f, err := milter.New(milter.Config{Name: "f", Address: "inet:" + fake.l.Addr().String()})
	if err != nil {
		t.Fatal(err)
	}
	q := &queue{}
	cfg := testConfig(q)
	cfg.Resolver = fakeResolver{}
	_, addrs := serve(t, cfg, Listener{ProxyFrom: []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")}, Milters: []*milter.Filter{f}})
	for _, c := range []struct{ address, name, refusal string }{
		{address: "192.0.2.7", name: "mx.client.example", refusal: "550 5.7.1"},
		{address: "192.0.2.8", refusal: "550 5.7.1"},
		{address: "192.0.2.9", refusal: "550 5.7.1"},
		{address: "192.0.2.10", refusal: reply.FilterNoHostname.Reply("Rejected").String()},
	} {
		p := dialRaw(t, addrs[0])
		p.send("PROXY TCP4 " + c.address + " 192.0.2.1 4000 25\r\n")
		p.want("220")
		p.send(hello)
		p.want("250")
		p.send(envelope + "RCPT TO:<trap@example.org>\r\n")
		p.want("250", "250")
		if got := p.reply(); !strings.HasPrefix(got, c.refusal) {
			t.Errorf("%s: the filter's rejection became %q", c.address, got)
		}
		p.send("BDAT 2 LAST\r\n\r\n")
		p.want("250")
		if got := q.take()[0].Trace.Name; got != c.name {
			t.Errorf("%s: the Received header has name %q, want %q", c.address, got, c.name)
		}
		if err := fake.waitSeen("connect", `"connect `+cmp.Or(c.name, "["+c.address+"]")+" 4 "+c.address+`"`); err != nil {
			t.Error(err)
		}
	}
}

func TestUnresponsiveResolverOnlyDelaysFilters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServer(Config{Resolver: fakeResolver{}})
		begun := time.Now()
		lookup := s.startNameLookup(netip.MustParseAddr("192.0.2.11"))
		lookup.peek()
		if waited := time.Since(begun); waited != 0 {
			t.Errorf("the Received header waited %v for the lookup", waited)
		}
		if _, failed := lookup.await(); !failed {
			t.Error("the client was treated as having no name")
		}
		if waited := time.Since(begun); waited != nameTimeout {
			t.Errorf("the filters waited %v, want %v", waited, nameTimeout)
		}
	})
}

// countingResolver counts reverse lookups.
type countingResolver struct {
	fakeResolver
	asked atomic.Int64
}

func (r *countingResolver) LookupAddr(ctx context.Context, addr string) ([]string, error) {
	r.asked.Add(1)
	return r.fakeResolver.LookupAddr(ctx, addr)
}

func TestRunningLookupsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		resolver := &countingResolver{}
		s := newServer(Config{Resolver: resolver})
		for range maxLookups {
			s.startNameLookup(netip.MustParseAddr("192.0.2.11"))
		}
		synctest.Wait()
		client := netip.MustParseAddr("192.0.2.7")
		time.Sleep(time.Second)
		waiting := s.startNameLookup(client)
		synctest.Wait()
		if asked := resolver.asked.Load(); asked != maxLookups {
			t.Errorf("the resolver got %d queries, want %d", asked, maxLookups)
		}
		if name, _ := waiting.await(); name == "" {
			t.Error("the client has no name, although the other lookups finished in time")
		}
		for range maxLookups {
			s.lookupSemaphore <- struct{}{}
		}
		if _, failed := s.startNameLookup(client).await(); !failed {
			t.Error("a client that wasn't looked up was treated as having no name")
		}
	})
}

func TestLoopbackClientIsNotLookedUp(t *testing.T) {
	s := newServer(Config{Resolver: fakeResolver{}})
	for _, addr := range []string{"127.0.0.9", "::1"} {
		if s.startNameLookup(netip.MustParseAddr(addr)) != nil {
			t.Errorf("%s was looked up", addr)
		}
	}
}
