package mx

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"mailraft/internal/mail"
)

// fakeDNS is a fake DNS resolver. records maps "NAME TYPE" to zone file lines
// or to one of these special values:
//   - an error code, such as "SERVFAIL"
//   - "silent", for no response
//   - "referral", for a response that only lists other servers
//
// Names without any records don't exist.
type fakeDNS struct {
	records map[string]string

	mu        sync.Mutex
	questions []string
}

func (f *fakeDNS) ServeDNS(w dns.ResponseWriter, m *dns.Msg) {
	q := m.Question[0]
	key := strings.ToLower(q.Name) + " " + dns.TypeToString[q.Qtype]
	f.mu.Lock()
	f.questions = append(f.questions, key)
	f.mu.Unlock()
	reply := new(dns.Msg)
	reply.SetReply(m)
	text, ok := f.records[key]
	code, isCode := dns.StringToRcode[text]
	switch {
	case text == "silent":
		return
	case isCode:
		reply.Rcode = code
	case text == "referral":
		ns, _ := dns.NewRR("test. 30 IN NS ns.test.")
		reply.Ns, text = append(reply.Ns, ns), ""
	case !ok:
		for k := range f.records {
			ok = ok || strings.HasPrefix(k, strings.ToLower(q.Name)+" ")
		}
		if !ok {
			reply.Rcode = dns.RcodeNameError
		}
		soa, _ := dns.NewRR(". 30 IN SOA ns. host. 1 2 3 4 20")
		reply.Ns = append(reply.Ns, soa)
	}
	if _, tcp := w.RemoteAddr().(*net.UDPAddr); tcp && strings.HasPrefix(text, "long ") {
		reply.Truncated, text = true, ""
	}
	for line := range strings.SplitSeq(strings.TrimPrefix(text, "long "), "\n") {
		if rr, err := dns.NewRR(line); err == nil && rr != nil && !isCode {
			reply.Answer = append(reply.Answer, rr)
		}
	}
	_ = w.WriteMsg(reply)
}

// serve listens on a loopback address until the test ends.
func (f *fakeDNS) serve(t *testing.T) string {
	t.Helper()
	var l net.Listener
	var p net.PacketConn
	var err error
	for range 10 { // until a port is free for both protocols
		if l, err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
			t.Fatal(err)
		}
		if p, err = net.ListenPacket("udp", l.Addr().String()); err == nil {
			break
		}
		l.Close()
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range []*dns.Server{{Listener: l, Handler: f}, {PacketConn: p, Handler: f}} {
		started := make(chan struct{})
		s.NotifyStartedFunc = func() { close(started) }
		go s.ActivateAndServe()
		<-started
		t.Cleanup(func() { _ = s.Shutdown() })
	}
	return l.Addr().String()
}

var records = map[string]string{
	". NS":                  ". 60 IN NS a.root.test.",
	"plain.test. MX":        "plain.test. 60 IN MX 20 b.test.\nplain.test. 60 IN MX 10 a.test.",
	"a.test. A":             "a.test. 60 IN A 127.0.0.2\na.test. 60 IN A 127.0.0.3",
	"a.test. AAAA":          "a.test. 60 IN AAAA 2001:db8::2",
	"b.test. A":             "b.test. 60 IN A 127.0.0.4",
	"address.test. A":       "address.test. 60 IN A 127.0.0.5",
	"null.test. MX":         "null.test. 60 IN MX 0 .",
	"halfnull.test. MX":     "halfnull.test. 60 IN MX 0 .\nhalfnull.test. 60 IN MX 5 b.test.",
	"empty.test. TXT":       "empty.test. 60 IN TXT x",
	"broken.test. MX":       "SERVFAIL",
	"refused.test. MX":      "REFUSED",
	"silent.test. MX":       "silent",
	"refers.test. MX":       "referral",
	"refers.test. A":        "referral",
	"refers.test. AAAA":     "referral",
	"gone.test. MX":         "gone.test. 60 IN MX 10 nowhere.test.",
	"half.test. MX":         "half.test. 60 IN MX 10 fails.test.\nhalf.test. 60 IN MX 20 b.test.",
	"failsonly.test. MX":    "failsonly.test. 60 IN MX 10 fails.test.\nfailsonly.test. 60 IN MX 20 nowhere.test.",
	"fails.test. A":         "SERVFAIL",
	"fails.test. AAAA":      "SERVFAIL",
	"onlyfour.test. A":      "onlyfour.test. 60 IN A 127.0.0.6",
	"onlyfour.test. AAAA":   "SERVFAIL",
	"alias.test. MX":        "alias.test. 60 IN CNAME plain.test.\nplain.test. 60 IN MX 10 a.test.",
	"cname.test. MX":        "cname.test. 60 IN CNAME address.test.",
	"cname.test. A":         "cname.test. 60 IN CNAME address.test.",
	"cname.test. AAAA":      "cname.test. 60 IN CNAME address.test.",
	"circle.test. MX":       "circle.test. 60 IN CNAME circle.test.",
	"big.test. MX":          "long big.test. 60 IN MX 10 a.test.",
	"backup.test. MX":       "backup.test. 60 IN MX 10 a.test.\nbackup.test. 60 IN MX 20 me.test.\nbackup.test. 60 IN MX 20 b.test.\nbackup.test. 60 IN MX 30 b.test.",
	"ours.test. MX":         "ours.test. 60 IN MX 10 ME.test.\nours.test. 60 IN MX 20 b.test.",
	"failsfirst.test. MX":   "failsfirst.test. 60 IN MX 10 fails.test.\nfailsfirst.test. 60 IN MX 20 back.test.",
	"byaddress.test. MX":    "byaddress.test. 60 IN MX 10 back.test.\nbyaddress.test. 60 IN MX 20 b.test.",
	"tied.test. MX":         "tied.test. 60 IN MX 10 back.test.\ntied.test. 60 IN MX 10 b.test.",
	"second.test. MX":       "second.test. 60 IN MX 5 b.test.\nsecond.test. 60 IN MX 10 back.test.\nsecond.test. 60 IN MX 10 a.test.",
	"back.test. A":          "back.test. 60 IN A 127.0.0.9",
	"xn--strae-oqa.test. A": "xn--strae-oqa.test. 60 IN A 127.0.0.7",
}

func TestHosts(t *testing.T) {
	server := &fakeDNS{records: records}
	r := &Resolver{Servers: []string{server.serve(t)}, IsSelf: func(name string, a netip.Addr) bool {
		return name == "me.test" || a == netip.MustParseAddr("127.0.0.9")
	}}
	for domain, want := range map[string]string{
		"plain.test":         "a.test[2001:db8::2 127.0.0.2 127.0.0.3] b.test[127.0.0.4]",
		"PLAIN.test":         "a.test[2001:db8::2 127.0.0.2 127.0.0.3] b.test[127.0.0.4]",
		"address.test":       "address.test[127.0.0.5]",
		"xn--strae-oqa.test": "xn--strae-oqa.test[127.0.0.7]",
		"null.test":          "556 5.1.10",
		"halfnull.test":      "b.test[127.0.0.4]",
		"nowhere.test":       "550 5.1.2",
		"empty.test":         "550 5.4.4",
		"broken.test":        "451 4.4.3",
		"refused.test":       "451 4.4.3",
		"refers.test":        "451 4.4.3",
		"gone.test":          "550 5.4.4",
		"half.test":          "b.test[127.0.0.4]",
		"failsonly.test":     "451 4.4.3",
		"onlyfour.test":      "onlyfour.test[127.0.0.6]",
		"alias.test":         "a.test[2001:db8::2 127.0.0.2 127.0.0.3]",
		"cname.test":         "cname.test[127.0.0.5]",
		"circle.test":        "451 4.4.3",
		"big.test":           "a.test[2001:db8::2 127.0.0.2 127.0.0.3]",
		"backup.test":        "a.test[2001:db8::2 127.0.0.2 127.0.0.3]",
		"ours.test":          "554 5.4.6",
		"byaddress.test":     "554 5.4.6",
		"failsfirst.test":    "451 4.4.3",
		"[127.0.0.8]":        "127.0.0.8[127.0.0.8]",
		"[IPv6:2001:db8::1]": "2001:db8::1[2001:db8::1]",
		"[ipv6:2001:db8::1]": "2001:db8::1[2001:db8::1]",
		"[127.0.0.9]":        "554 5.4.6",
		"[x]":                "550 5.1.2",
	} {
		if got := format(r.Hosts(t.Context(), domain)); !strings.HasPrefix(got, want) {
			t.Errorf("%s: got %s, want %s", domain, got, want)
		}
	}
}

// Hosts with the same preference as ours are dropped, even if we only recognize
// our own by its address.
func TestHostsTiedWithOurAddress(t *testing.T) {
	server := &fakeDNS{records: records}
	r := &Resolver{Servers: []string{server.serve(t)}, IsSelf: func(_ string, a netip.Addr) bool {
		return a == netip.MustParseAddr("127.0.0.9")
	}}
	for domain, want := range map[string]string{"tied.test": mailLoop("tied.test").Error(), "second.test": "b.test[127.0.0.4]"} {
		for range 32 { // because the order is random
			if got := format(r.Hosts(t.Context(), domain)); got != want {
				t.Fatalf("%s: got %s, want %s", domain, got, want)
			}
		}
	}
}

// A resolver that claims no domain exists is broken, so we move on to the next one.
func TestResolverDeniesAllDomains(t *testing.T) {
	broken, good := (&fakeDNS{}).serve(t), (&fakeDNS{records: records}).serve(t)
	for _, c := range []struct{ servers, domain, want string }{
		{broken, "plain.test", "451 4.4.3"},
		{broken + " " + good, "plain.test", "a.test["},
		{broken + " " + good, "nowhere.test", "550 5.1.2"},
	} {
		r := &Resolver{Servers: strings.Fields(c.servers)}
		if got := format(r.Hosts(t.Context(), c.domain)); !strings.HasPrefix(got, c.want) {
			t.Errorf("%s: got %s, want %s", c.domain, got, c.want)
		}
	}
}

// format returns the hosts and their addresses, or the reply text if err is set.
func format(hosts []Host, err error) string {
	if err != nil {
		if r := (*mail.Reply)(nil); !errors.As(err, &r) {
			return "not a reply: " + err.Error()
		}
		return err.Error()
	}
	var s []string
	for _, h := range hosts {
		list := make([]string, len(h.Addrs))
		for i, a := range h.Addrs {
			list[i] = a.String()
		}
		s = append(s, h.Name+"["+strings.Join(list, " ")+"]")
	}
	return strings.Join(s, " ")
}

func TestHostsWithSamePreferenceAreShuffled(t *testing.T) {
	server := &fakeDNS{records: map[string]string{"x.test. MX": "x.test. 60 IN MX 10 a.test.\nx.test. 60 IN MX 10 b.test.\nx.test. 60 IN MX 20 a.test.",
		"a.test. A": records["a.test. A"], "b.test. A": records["b.test. A"]}}
	r := &Resolver{Servers: []string{server.serve(t)}}
	first := map[string]bool{}
	for range 100 {
		hosts, err := r.Hosts(t.Context(), "x.test")
		if err != nil || len(hosts) != 3 || hosts[2].Name != "a.test" {
			t.Fatalf("got %s", format(hosts, err))
		}
		first[hosts[0].Name] = true
	}
	if len(first) != 2 {
		t.Errorf("the first host is always one of %v", first)
	}
}

func TestFailingResolverIsSkipped(t *testing.T) {
	failing := &fakeDNS{records: map[string]string{"plain.test. MX": "SERVFAIL", "a.test. A": "REFUSED"}}
	working := &fakeDNS{records: records}
	r := &Resolver{Servers: []string{failing.serve(t), working.serve(t)}}
	if got := format(r.Hosts(t.Context(), "plain.test")); !strings.HasPrefix(got, "a.test") {
		t.Errorf("got %s", got)
	}
	if since := r.FailingSince(); !since.IsZero() {
		t.Errorf("FailingSince = %s, want zero", since)
	}
}

func TestAnswersAreCached(t *testing.T) {
	server := &fakeDNS{records: records}
	r := &Resolver{Servers: []string{server.serve(t)}}
	for range 3 {
		if got := format(r.Hosts(t.Context(), "plain.test")); !strings.HasPrefix(got, "a.test") {
			t.Fatalf("got %s", got)
		}
	}
	server.mu.Lock()
	defer server.mu.Unlock()
	if distinct := slices.Compact(slices.Sorted(slices.Values(server.questions))); len(distinct) != len(server.questions) {
		t.Errorf("a query was sent more than once: %q", server.questions)
	}
}

func TestFailuresAreCachedForSeconds(t *testing.T) {
	r := &Resolver{File: filepath.Join(t.TempDir(), "missing")}
	if got := format(r.Hosts(t.Context(), "plain.test")); !strings.HasPrefix(got, "451 4.4.3") {
		t.Errorf("got %s, want 451 4.4.3", got)
	}
	if left := time.Until(r.cache[question{"plain.test.", dns.TypeMX}].expires); left > failureTTL {
		t.Errorf("the failure is cached for %s, want at most %s", left, failureTTL)
	}
	if r.FailingSince().IsZero() {
		t.Error("the failure was not recorded")
	}
}

func TestResolversAreReadFromFile(t *testing.T) {
	r := &Resolver{File: filepath.Join(t.TempDir(), "resolv.conf")}
	for text, want := range map[string]string{
		"nameserver 192.0.2.1\nnameserver 2001:db8::1\n": "[192.0.2.1:53 [2001:db8::1]:53] <nil>",
		"nameserver 192.0.2.2\n":                         "[192.0.2.2:53] <nil>",
		"search example.test\n":                          "[] find DNS resolvers: " + r.File + " contains no nameserver",
	} {
		if err := os.WriteFile(r.File, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		servers, err := r.currentServers()
		if got := fmt.Sprint(servers, " ", err); got != want {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
	}
}

func TestTTLIsLimited(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"x.test. 1 IN A 127.0.0.1": minTTL, "x.test. 300 IN A 127.0.0.1": 5 * time.Minute, "x.test. 90000 IN A 127.0.0.1": maxTTL,
	} {
		rr, err := dns.NewRR(text)
		if err != nil {
			t.Fatal(err)
		}
		m := new(dns.Msg)
		m.Answer = []dns.RR{rr}
		if left := time.Until(parseAnswer(m, question{"x.test.", dns.TypeA}).expires).Round(time.Second); left != want {
			t.Errorf("%s: cached for %s, want %s", text, left, want)
		}
	}
}

// FuzzAnswer checks that any DNS response can be parsed and cached.
func FuzzAnswer(f *testing.F) {
	for _, line := range records {
		m := new(dns.Msg)
		m.SetQuestion("x.test.", dns.TypeMX)
		for l := range strings.SplitSeq(line, "\n") {
			if rr, err := dns.NewRR(l); err == nil && rr != nil {
				m.Answer = append(m.Answer, rr)
			}
		}
		if b, err := m.Pack(); err == nil {
			f.Add(b)
		}
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		m := new(dns.Msg)
		if m.Unpack(b) != nil {
			return
		}
		for _, recordType := range []uint16{dns.TypeMX, dns.TypeA, dns.TypeAAAA} {
			a := parseAnswer(m, question{"x.test.", recordType})
			if a.expires.Before(time.Now()) || slices.ContainsFunc(a.mx, func(mx *dns.MX) bool { return mx.Mx == "" }) {
				t.Fatalf("%+v", a)
			}
		}
	})
}
