//go:build e2e

package e2e

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/smtp"
	"net/textproto"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/lab/internal/postfix"
)

// Sites migrating from Postfix keep their mail filters. This file sends the
// same messages through Postfix and mailraft, using the same real filters, and
// compares the replies and what the next hop receives. Only these differences
// are allowed:
//
//   - The text of the 250 reply, which contains the queue ID.
//   - The server's own Received header. The wording differs, so only the client
//     name is compared. mailraft also adds it at delivery time, so it appears
//     above headers that a filter inserts at the very top.
//   - The order of Rspamd's symbol list, which is undefined.

// The test runs in its own network namespace, so it can use any addresses.
const (
	namedClient    = "198.18.0.7"
	namelessClient = "198.18.0.8"
	lyingClient    = "198.18.0.9" // has the PTR record of namedClient
	clientName     = "out.bank.example"

	rspamdAddr    = "127.0.0.1:11332"
	opendkimAddr  = "127.0.0.1:8891"
	opendmarcAddr = "127.0.0.1:8893"
)

// filterChain holds the Postfix and mailraft addresses that use the same filters.
type filterChain struct{ postfix, mailraft string }

var (
	withRspamd = filterChain{postfix: "127.0.0.1:2501", mailraft: "127.0.0.1:2601"}
	withDMARC  = filterChain{postfix: "127.0.0.1:2502", mailraft: "127.0.0.1:2602"} // OpenDKIM, then OpenDMARC
)

// filterCase is a test message. Its reply, has and omits fields confirm that
// the filters actually ran.
type filterCase struct {
	name          string // also the prefix of the subject and Message-ID
	chain         filterChain
	client        string // defaults to namedClient
	fields        string // prepended to the standard headers
	subject, body string // appended to the standard subject and body
	isSigned      bool

	reply      string // reply prefix; defaults to 250
	has, omits string // text that must, or must not, be in the delivered message
}

var filterCases = []filterCase{
	{name: "named", chain: withRspamd, has: "X-Spamd-Result", omits: "HFILTER_HOSTNAME_UNKNOWN"},
	{name: "nameless", chain: withRspamd, client: namelessClient, has: "HFILTER_HOSTNAME_UNKNOWN"},
	{name: "lying", chain: withRspamd, client: lyingClient, has: "HFILTER_HOSTNAME_UNKNOWN"},
	{name: "bargain", chain: withRspamd, has: "Subject: [spam] bargain"},
	{name: "bargain-long", chain: withRspamd, subject: strings.Repeat(" cheap", 200), has: "Subject: [spam] bargain-long"},
	{name: "bargain-folded", chain: withRspamd, subject: strings.Repeat("\r\n cheap", 200), has: "Subject: [spam] bargain-folded"},
	{name: "footer", chain: withRspamd, has: "registered office"},
	{name: "footer-large", chain: withRspamd, body: strings.Repeat("The figures follow.\r\n", 10_000), has: "registered office"},
	{name: "gtube", chain: withRspamd, body: gtube + "\r\n", reply: "554 5.7.1"},
	{name: "genuine", chain: withDMARC, isSigned: true, has: "dmarc=pass"},
	{name: "genuine-with-result", chain: withDMARC, isSigned: true, fields: forgedResult, has: "dmarc=pass", omits: "forged"},
	{name: "unsigned", chain: withDMARC, reply: "550 5.7.1"},
	{name: "forged", chain: withDMARC, fields: forgedResult, reply: "550 5.7.1"},
	{name: "archive", chain: withRspamd, has: "X-Spamd-Result"},
}

const (
	gtube        = "XJS*C4JDBQADN1.NSBN3*2IDNEN*GTUBE-STANDARD-ANTI-UBE-TEST-EMAIL*C.34X" // standard test pattern for spam filters
	forgedResult = "Authentication-Results: mx.example.test; dkim=pass (forged) header.d=bank.example\r\n"
)

func TestFiltersMatchPostfix(t *testing.T) {
	t.Parallel()
	if !runInNamespace(t) {
		return
	}
	f := newFilters(t)
	f.startNetwork()
	f.start(f.rspamd(), "tcp", rspamdAddr)
	f.start(f.verifier("opendkim", "Socket inet:8891@127.0.0.1\nMode v\nAlwaysAddARHeader yes\nNameservers "+mailboxHost), "tcp", opendkimAddr)
	f.start(f.verifier("opendmarc", "Socket inet:8893@127.0.0.1\nRejectFailures true\nSPFIgnoreResults true"), "tcp", opendmarcAddr)
	theirs, ours := startSink(t), startSink(t)
	f.startPostfix(theirs)
	b := startWithOptions(t, loopback.Options{Members: 1, EditConfig: func(_ int, text string) string { return text + filterChainsTOML() }})
	b.cli("directory", "domain", "add", "far.test", "--next-hop", "smtp://"+ours.addr)
	b.cli("directory", "domain", "add", "*", "--next-hop", "smtp://"+ours.addr)

	for _, c := range filterCases {
		text := f.compose(c)
		client := cmp.Or(c.client, namedClient)
		want, got := sendFrom(client, c.chain.postfix, text), sendFrom(client, c.chain.mailraft, text)
		if !strings.HasPrefix(want, cmp.Or(c.reply, "250")) {
			t.Errorf("%s: Postfix replied %q", c.name, want)
		}
		if got != want {
			t.Errorf("%s: mailraft replied %q, but Postfix replied %q", c.name, got, want)
		}
		if got == "250" && want == "250" {
			c.compare(t, b.awaitRelayed(ours, c.name), b.awaitRelayed(theirs, c.name))
		}
	}
	for _, s := range []*sink{theirs, ours} {
		b.eventually("the recipient that Rspamd has added gets the message", func() error {
			s.mu.Lock()
			defer s.mu.Unlock()
			if !strings.Contains(strings.Join(s.to, " "), "<archive@outside.test>") {
				return errNotYet
			}
			return nil
		})
	}
}

// compare checks the message delivered by mailraft against the one delivered by
// Postfix.
func (c filterCase) compare(t *testing.T, got, want string) {
	t.Helper()
	got, want = removeAllowedDifferences(got), removeAllowedDifferences(want)
	if !strings.Contains(want, c.has) {
		t.Errorf("%s: the message from Postfix is missing %q:\n%.3000s", c.name, c.has, want)
	}
	if c.omits != "" && strings.Contains(want, c.omits) {
		t.Errorf("%s: the message from Postfix contains %q:\n%.3000s", c.name, c.omits, want)
	}
	if got != want {
		t.Errorf("%s: mailraft delivered\n%.3000s\nbut Postfix delivered\n%.3000s", c.name, got, want)
	}
}

var (
	ownReceived = regexp.MustCompile(`(?m)^Received: from \S+ \((?:unknown )?(.*)\)\n(?:\t.*\n)+`)
	symbolLines = regexp.MustCompile(`(?m)(?:^\t[A-Z0-9_]+\(-?\d+\.\d+\).*\n)+`)
)

func removeAllowedDifferences(text string) string {
	if found := ownReceived.FindStringSubmatch(text); found != nil {
		text = "client: " + found[1] + "\n" + strings.Replace(text, found[0], "", 1)
	}
	return symbolLines.ReplaceAllStringFunc(text, func(lines string) string {
		return strings.Join(slices.Sorted(strings.Lines(strings.ReplaceAll(lines, ";\n", "\n"))), "")
	})
}

// compose returns the message for a test case.
func (f *filters) compose(c filterCase) string {
	f.t.Helper()
	text := "From: Bank <service@bank.example>\r\nTo: Bob <bob@far.test>\r\nSubject: " + c.name + c.subject + "\r\n" +
		"Message-ID: <" + c.name + "@bank.example>\r\nDate: " + time.Now().Format(time.RFC1123Z) + "\r\n" +
		"MIME-Version: 1.0\r\nContent-Type: text/plain\r\n\r\nHello Bob,\r\n.\r\nhere is your statement.\r\n" + c.body
	if !c.isSigned {
		return c.fields + text
	}
	cmd := exec.Command("opendkim-testmsg", "-d", "bank.example", "-s", "s1", "-k", filepath.Join(f.dir, "key"))
	cmd.Stdin = strings.NewReader(text)
	signed, err := cmd.Output()
	if err != nil {
		f.t.Fatalf("sign %s: %v", c.name, err)
	}
	return c.fields + string(signed)
}

// sendFrom sends a message from the given IP address and returns "250" or the
// error. The envelope sender and From header use different domains, so only a
// DKIM signature can satisfy DMARC.
func sendFrom(client, server, text string) string {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(client)}}
	conn, err := dialer.Dial("tcp", server)
	if err != nil {
		return err.Error()
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(scenarioTime)); err != nil {
		return err.Error()
	}
	err = converse(conn, text)
	if said := (*textproto.Error)(nil); errors.As(err, &said) {
		return fmt.Sprintf("%d %s", said.Code, said.Msg)
	}
	if err != nil {
		return err.Error()
	}
	return "250"
}

func converse(conn net.Conn, text string) error {
	c, err := smtp.NewClient(conn, "")
	if err != nil {
		return err
	}
	if err := errors.Join(c.Hello(clientName), c.Mail("bounces@mailer.example"), c.Rcpt("bob@far.test")); err != nil {
		return err
	}
	w, err := c.Data()
	if err != nil {
		return err
	}
	if _, err := w.Write([]byte(text)); err != nil {
		return err
	}
	return w.Close()
}

// awaitRelayed waits for the named case's message to reach the sink and returns it.
func (b *boundary) awaitRelayed(s *sink, name string) (text string) {
	b.t.Helper()
	b.eventually(name+" arrives at "+s.addr, func() error {
		for _, text = range s.messages() {
			if strings.Contains(text, "Message-ID: <"+name+"@") {
				return nil
			}
		}
		return errNotYet
	})
	return text
}

// startNetwork adds the client addresses and makes the test's name server the
// only source of hostnames.
func (f *filters) startNetwork() {
	f.t.Helper()
	runCommand(f.t, "ip", "link", "set", "lo", "up")
	for _, addr := range []string{mailboxHost, namedClient, namelessClient, lyingClient} {
		runCommand(f.t, "ip", "addr", "add", addr+"/32", "dev", "lo")
	}
	for name, text := range map[string]string{
		"resolv.conf":   "nameserver " + mailboxHost + "\n",
		"nsswitch.conf": "passwd: files\ngroup: files\nhosts: files dns\n",
	} {
		writeText(f.t, filepath.Join(f.dir, name), text, 0o644)
		runCommand(f.t, "mount", "--bind", filepath.Join(f.dir, name), "/etc/"+name)
	}
	startNameServer(f.t, "--local=/#/", "--host-record="+clientName+","+namedClient, "--ptr-record=9.0.18.198.in-addr.arpa,"+clientName,
		"--mx-host=mailer.example,"+clientName, "--txt-record=_dmarc.bank.example,v=DMARC1; p=reject",
		"--txt-record=s1._domainkey.bank.example,v=DKIM1; p="+f.public[:200]+","+f.public[200:])
	for end := time.Now().Add(startupTimeout); ; time.Sleep(50 * time.Millisecond) {
		_, err := net.LookupHost(clientName)
		if err == nil {
			return
		}
		if time.Now().After(end) {
			f.t.Fatalf("the name server is not responding: %v", err)
		}
	}
}

// rspamdSettings overrides Debian's configuration so that Rspamd runs a single
// worker, doesn't query internet services, tolerates a busy machine, and adds
// its score to the headers.
var rspamdSettings = map[string]string{
	"options.inc": `disable_hyperscan = true; url_tld = "${LOCAL_CONFDIR}/override.d/suffixes"; filters = "chartable,dkim,regexp";
		task_timeout = 5min; dns { timeout = 1min; }`,
	"suffixes": "example\ntest", // Rspamd needs seconds to compile the list of all public suffixes

	"worker-proxy.inc":      `bind_socket = "` + rspamdAddr + `"; upstream "local" { default = yes; self_scan = yes; }`,
	"worker-normal.inc":     `enabled = false;`,
	"worker-controller.inc": `enabled = false;`,
	"logging.inc":           `type = "console"; level = "error";`,
	"rbl.conf":              `enabled = false;`,
	"asn.conf":              `enabled = false;`,
	"phishing.conf":         `enabled = false;`,
	"dmarc.conf":            `enabled = false;`, // OpenDMARC has this part
	"actions.conf":          `greylist = null; add_header = 6; rewrite_subject = 7; reject = 30; subject = "[spam] %s";`,
	"milter_headers.conf":   `use = ["x-spamd-result"];`,
}

// rspamd returns the command to run Rspamd. It uses a PID namespace so that all
// of Rspamd's processes exit with the command.
func (f *filters) rspamd() *exec.Cmd {
	f.t.Helper()
	rules, err := os.ReadFile("testdata/rspamd.local.lua")
	if err := errors.Join(err, os.Mkdir(filepath.Join(f.dir, "override.d"), 0o755)); err != nil {
		f.t.Fatal(err)
	}
	writeText(f.t, filepath.Join(f.dir, "rspamd.local.lua"), string(rules), 0o644)
	for name, text := range rspamdSettings {
		writeText(f.t, filepath.Join(f.dir, "override.d", name), text+"\n", 0o644)
	}
	args := []string{"--pid", "--fork", "--kill-child", "rspamd", "--no-fork", "--insecure"}
	for _, name := range []string{"LOCAL_CONFDIR", "DBDIR", "RUNDIR", "LOGDIR"} {
		args = append(args, "--var="+name+"="+f.dir)
	}
	return exec.Command("unshare", args...)
}

// verifier returns the command to run OpenDKIM or OpenDMARC. They share an
// AuthservID so that they trust each other's results.
func (f *filters) verifier(program, settings string) *exec.Cmd {
	f.t.Helper()
	conf := filepath.Join(f.dir, program+".conf")
	writeText(f.t, conf, "AuthservID mx.example.test\nSyslog no\n"+settings+"\n", 0o600)
	option := map[string]string{"opendkim": "-x", "opendmarc": "-c"}[program]
	return exec.Command(program, "-f", option, conf)
}

// startPostfix runs a Postfix with both filter chains that relays all mail to the sink.
func (f *filters) startPostfix(next *sink) {
	f.t.Helper()
	host, port, _ := net.SplitHostPort(next.addr)
	p, err := postfix.Start(f.t.Context(), postfix.Options{
		Dir: f.t.TempDir(),
		Main: "smtpd_peername_lookup = yes\nmynetworks = 127.0.0.1\nrelay_domains = far.test\nrelayhost = [" + host + "]:" + port + "\n" +
			"smtp_line_length_limit = 0\nmilter_connect_timeout = 300s\nmilter_command_timeout = 300s\n",
		Services: "smtp unix - - n - - smtp\nrelay unix - - n - - smtp\nscache unix - - n - 1 scache\nflush unix n - n - 0 flush\n" +
			withRspamd.postfix + " inet n - n - - smtpd -o smtpd_milters=inet:" + rspamdAddr + "\n" +
			withDMARC.postfix + " inet n - n - - smtpd -o smtpd_milters=inet:" + opendkimAddr + ",inet:" + opendmarcAddr + "\n",
	})
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() {
		p.Stop()
		if f.t.Failed() {
			f.t.Logf("Postfix:\n%s", p.Log())
		}
	})
}

// filterChainsTOML returns a member configuration with both filter chains.
func filterChainsTOML() string {
	const milter = "\n[[smtp.milter]]\nname = %q\naddress = \"inet:%s\"\nconnect-timeout = \"5m\"\ncommand-timeout = \"5m\"\n"
	const listener = "\n[[smtp.listener]]\nlisten = %q\nrole = \"mx\"\nmilters = [%s]\n"
	return fmt.Sprintf(milter, "rspamd", rspamdAddr) +
		fmt.Sprintf(milter, "opendkim", opendkimAddr) +
		fmt.Sprintf(milter, "opendmarc", opendmarcAddr) +
		fmt.Sprintf(listener, withRspamd.mailraft, `"rspamd"`) +
		fmt.Sprintf(listener, withDMARC.mailraft, `"opendkim", "opendmarc"`)
}
