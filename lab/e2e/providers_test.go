//go:build e2e

package e2e

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"net/smtp"
	"net/textproto"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/fixedport"
	"mailraft/lab/internal/postfix"
)

// providerScript overrides a server's replies. The key is a command, "greeting"
// or ".". The greeting applies to everyone; the other overrides apply only to
// sender addresses starting with "news".
type providerScript map[string]string

// providerCases lists domains, their servers in order of preference, and the
// expected outcome for a message sent to each.
var providerCases = []struct {
	domain  string
	servers []providerScript
	want    string // "server N", "returned", or "deferred by server N" for the last server that has seen it
}{
	{"works", []providerScript{{}, {}}, "server 1"},
	{"greeting", []providerScript{{"greeting": "421 4.3.2 later"}, {}}, "server 2"},
	{"mail", []providerScript{{"MAIL": "451 4.3.0 later"}, {}}, "server 2"},
	{"rcpt", []providerScript{{"RCPT": "450 4.7.1 later"}, {}}, "server 2"},
	{"dot", []providerScript{{".": "451 4.3.0 later"}, {}}, "server 2"},
	{"closes", []providerScript{{".": "421 4.7.0 later"}, {}}, "server 2"},
	{"unknown", []providerScript{{"RCPT": "550 5.1.1 no such user"}, {}}, "returned"},
	{"unknown-later", []providerScript{{"RCPT": "450 4.7.1 later"}, {"RCPT": "550 5.1.1 no such user"}}, "returned"},
	{"two-defer", []providerScript{{".": "451 4.3.0 later"}, {".": "451 4.3.0 later"}, {}}, "deferred by server 2"},
	{"throttles", []providerScript{{".": "421 4.7.28 this sender is rate limited"}}, "deferred by server 1"},
	{"ipv6", []providerScript{{"RCPT": "450 4.7.25 no PTR record"}, {}}, "server 2"}, // one host, the first address is IPv6
	{"smarthost", []providerScript{{"greeting": "421 4.3.2 later"}, {}}, "server 2"}, // one next hop with two addresses
	{"home", []providerScript{{}}, "server 1"},                                       // receives the bounces
}

// Postfix and mailraft send the same mail to the same scripted providers. Each
// message must end up in the same place.
func TestMailOutcomesMatchPostfix(t *testing.T) {
	t.Parallel()
	if !runInNamespace(t) {
		return
	}
	p := startProviders(t)
	relay, err := fixedport.Addr()
	if err != nil {
		t.Fatal(err)
	}
	b := startWithOptions(t, loopback.Options{Members: 1, EditConfig: func(_ int, text string) string {
		return text + fmt.Sprintf("\n[[smtp.listener]]\nlisten = %q\nrole = \"internal\"\nrelay-networks = [\"127.0.0.0/8\"]\n", relay)
	}})
	b.cli("directory", "domain", "add", "*", "--next-hop", "mx:")
	b.cli("directory", "domain", "add", "smarthost.test", "--next-hop", "smtp://mx.smarthost.test:25")
	peer, err := postfix.Start(t.Context(), postfix.Options{
		Dir: t.TempDir(),
		Main: "mydestination =\nmynetworks = 127.0.0.0/8\ndisable_dns_lookups = no\ninet_protocols = all\ninet_interfaces = loopback-only\n" +
			"transport_maps = inline:{smarthost.test=smtp:[mx.smarthost.test]}\n",
		Services: "smtp unix - - n - - smtp\nscache unix - - n - 1 scache\nflush unix n - n 1000? 0 flush\n",
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(peer.Stop)

	want := map[string]string{}
	for system, addr := range map[string]string{"mailraft": relay, "postfix": peer.Addr} {
		send := func(sender, domain, end string) {
			to := fmt.Sprintf("%s-%s@%s.test", system, sender, domain)
			if err := smtp.SendMail(addr, nil, sender+"@home.test", []string{to}, []byte("Subject: hello\r\n\r\nhello\r\n")); err != nil {
				t.Fatal(err)
			}
			want[to] = end
		}
		for _, c := range providerCases {
			send("news", c.domain, c.want)
		}
		for n := range 30 {
			send(fmt.Sprint("news", n), "throttles", "deferred by server 1")
		}
		send("anna", "throttles", "server 1")
	}
	b.eventually("each message has a final outcome", func() error {
		p.mu.Lock()
		defer p.mu.Unlock()
		wrong := maps.Clone(p.outcomes)
		maps.DeleteFunc(wrong, func(to, end string) bool { return want[to] == end })
		if len(wrong) > 0 || len(p.outcomes) < len(want) {
			return fmt.Errorf("%w: %d of %d were seen, wrong: %q", errNotYet, len(p.outcomes), len(want), wrong)
		}
		return nil
	})
}

// providers records the outcome for each recipient.
type providers struct {
	mu       sync.Mutex
	outcomes map[string]string
}

// startProviders starts the servers in providerCases and a name server that
// resolves them.
func startProviders(t *testing.T) *providers {
	h := newHosts(t, 0)
	h.ip("route add local 198.51.100.0/24 dev lo")
	h.ip("route add local 2001:db8::/64 dev lo")
	resolvConf := filepath.Join(t.TempDir(), "resolv.conf")
	writeText(t, resolvConf, "nameserver "+mailboxHost+"\n", 0o644)
	runCommand(t, "mount", "--bind", resolvConf, "/etc/resolv.conf")
	if err := os.WriteFile("/proc/sys/net/ipv6/ip_nonlocal_bind", []byte("1"), 0); err != nil {
		t.Fatal(err)
	}
	p := &providers{outcomes: map[string]string{}}
	var records []string
	for i, c := range providerCases {
		for n, script := range c.servers {
			host, ip := fmt.Sprintf("mx%d.%s.test", n, c.domain), fmt.Sprintf("198.51.100.%d", 10*i+n+1)
			if c.domain == "ipv6" && n == 0 {
				ip = "2001:db8::1"
			}
			if c.domain == "ipv6" || c.domain == "smarthost" {
				host = "mx." + c.domain + ".test"
			}
			records = append(records, "--host-record="+host+","+ip)
			if n == 0 || !strings.HasPrefix(host, "mx.") {
				records = append(records, fmt.Sprintf("--mx-host=%s.test,%s,%d", c.domain, host, n))
			}
			l, err := net.Listen("tcp", net.JoinHostPort(ip, "25"))
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { l.Close() })
			go func() {
				for c, err := l.Accept(); err == nil; c, err = l.Accept() {
					go p.serve(textproto.NewConn(c), fmt.Sprint("server ", n+1), script)
				}
			}()
		}
	}
	startNameServer(t, records...)
	return p
}

func (p *providers) serve(c *textproto.Conn, name string, script providerScript) {
	defer c.Close()
	var from, to string
	reply := cmp.Or(script["greeting"], "220 provider.test")
	for c.PrintfLine("%s", reply) == nil && !strings.HasPrefix(reply, "421") {
		line, err := c.ReadLine()
		if err != nil {
			return
		}
		verb, _, _ := strings.Cut(line, " ")
		_, address, _ := strings.Cut(strings.TrimSuffix(line, ">"), "<")
		var text []byte
		switch verb {
		case "MAIL":
			from = address
		case "RCPT":
			to = address
		case "DATA":
			_ = c.PrintfLine("354 go ahead") // if the connection is broken, the next read fails too
			if text, err = c.ReadDotBytes(); err != nil {
				return
			}
			verb = "."
		}
		reply = "250 2.0.0 ok"
		if strings.HasPrefix(from, "news") {
			reply = cmp.Or(script[verb], reply)
		}
		switch _, failed, isBounce := strings.Cut(string(text), "Final-Recipient: rfc822; "); {
		case isBounce:
			p.record(strings.Fields(failed)[0], "returned")
		case verb == "." && reply[0] == '2':
			p.record(to, name)
		case verb == ".":
			p.record(to, "deferred by "+name)
		}
	}
}

// record stores a message's latest event. An event that follows a final outcome
// indicates a duplicate, so both are kept.
func (p *providers) record(to, event string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if last := p.outcomes[to]; last != "" && !strings.HasPrefix(last, "deferred") {
		event = last + ", then " + event
	}
	p.outcomes[to] = event
}
