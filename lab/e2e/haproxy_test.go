//go:build e2e

package e2e

import (
	"bufio"
	"bytes"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"mailraft/cmd/mailraft/loopback"
)

// HAProxy distributes clients over two front ends with the PROXY protocol and health
// checks. Members must know the client's address and the authenticated user. A drained
// front end must get no more connections.
func TestHAProxy(t *testing.T) {
	t.Parallel()
	b := startWithOptions(t, loopback.Options{Members: 1})
	out := startSink(t)
	b.cli("directory", "domain", "add", "*", "--next-hop", "smtp://"+out.addr)
	dir := t.TempDir()
	writeSelfSigned(t, dir, "mx", month)
	users := filepath.Join(dir, "users")
	runWithPassword(t, "s3cret", exe, "user", "add", "--file", users, "anna@example.test")
	mx, submission := freePort(t), freePort(t)
	var ends []*loopback.FrontEnd
	conf := haproxyConf
	for i, name := range []string{"fe1", "fe2"} {
		p := ports{internal: freePort(t), submission: freePort(t)}
		f := startFrontEnd(t, name, fmt.Sprintf(proxiedConf, p.internal, p.submission, filepath.Join(dir, "mx.pem"), filepath.Join(dir, "mx.key"), users), b)
		_, health, err := net.SplitHostPort(f.HTTP)
		if err != nil {
			t.Fatal(err)
		}
		ends = append(ends, f)
		conf = strings.NewReplacer(fmt.Sprintf("MX%d", i), p.internal, fmt.Sprintf("SUBMISSION%d", i), p.submission, fmt.Sprintf("HEALTH%d", i), health).Replace(conf)
	}
	startHAProxy(t, dir, strings.NewReplacer("BINDMX", mx, "BINDSUB", submission).Replace(conf))
	b.eventually("HAProxy accepts connections", func() error {
		if readBanner(mx) == "" {
			return errNotYet
		}
		return nil
	})

	send := func(want, addr string, args ...string) {
		t.Helper()
		host, port, err := net.SplitHostPort(addr)
		if err != nil {
			t.Fatal(err)
		}
		text, _ := exec.Command("swaks", append([]string{"--server", host, "--port", port, "--helo", "client.example", "--from", "anna@example.test", "--local-interface", "127.0.0.9", "--timeout", "15"}, args...)...).CombinedOutput()
		if !strings.Contains(string(text), want) {
			t.Errorf("swaks %v: want %s:\n%s", args, want, text)
		}
	}
	const queued = "250 2.0.0 Ok: queued"
	anna := []string{"--tls", "--to", "far@far.test", "--auth", "PLAIN", "--auth-user", "anna@example.test", "--auth-password"}
	for range 4 { // HAProxy alternates between the front ends
		send(queued, mx, "--to", "bob@example.test")
	}
	send("550 5.7.1", mx, "--to", "far@far.test")
	send("535 5.7.8", submission, append(anna, "guess")...)
	send(queued, submission, append(anna, "s3cret")...)
	b.eventually("the submitted message is delivered", func() error {
		if len(out.messages()) == 0 {
			return errNotYet
		}
		return nil
	})
	out.mu.Lock()
	text := strings.Join(out.text, "")
	out.mu.Unlock()
	if !strings.Contains(text, "from client.example ([127.0.0.9])") || !strings.Contains(text, "ESMTPSA") {
		t.Errorf("the member does not know the client or the user:\n%s", text)
	}

	before := countTransactions(b, ends)
	runCommand(t, exe, "frontend", "drain", "--socket", ends[0].Socket)
	b.eventually("HAProxy sends all connections to fe2", func() error {
		for range ends { // one connection for each front end that HAProxy considers healthy
			if got := readBanner(mx); !strings.HasPrefix(got, "220 fe2.") {
				return fmt.Errorf("%w: %s", errNotYet, got)
			}
		}
		return nil
	})
	for range 4 {
		send(queued, mx, "--to", "bob@example.test")
	}
	after := countTransactions(b, ends)
	if before[0] < 2 || before[1] < 2 || after[0] != before[0] || after[1] != before[1]+4 {
		t.Errorf("transactions of the two before and after the first was drained: %v, %v", before, after)
	}
}

// countTransactions returns how many transactions each front end has forwarded to members.
func countTransactions(b *boundary, ends []*loopback.FrontEnd) (n []int64) {
	b.t.Helper()
	for _, f := range ends {
		s, err := f.Status(b.ctx)
		if err != nil {
			b.t.Fatal(err)
		}
		n = append(n, s.Members[0].HandedOver)
	}
	return n
}

// readBanner returns the greeting of an SMTP server, or "" if it does not answer.
func readBanner(addr string) string {
	c, err := net.DialTimeout("tcp", addr, 5*time.Second)
	if err != nil {
		return ""
	}
	defer c.Close()
	c.SetReadDeadline(time.Now().Add(10 * time.Second))
	line, _ := bufio.NewReader(c).ReadString('\n')
	return line
}

// startHAProxy runs HAProxy until the test ends.
func startHAProxy(t *testing.T, dir, conf string) {
	t.Helper()
	path := filepath.Join(dir, "haproxy.cfg")
	writeText(t, path, conf, 0o600)
	var out bytes.Buffer
	cmd := exec.Command("haproxy", "-db", "-f", path)
	cmd.Stdout, cmd.Stderr = &out, &out
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		_ = cmd.Wait()
		if t.Failed() {
			t.Logf("HAProxy:\n%s", &out)
		}
	})
}

const proxiedConf = `
[[smtp.listener]]
listen = %q
role = "mx"
proxy-from = ["127.0.0.1"]
[[smtp.listener]]
listen = %q
role = "submission"
proxy-from = ["127.0.0.1"]
tls-cert = %q
tls-key = %q
[smtp.auth]
users = %q
`

const haproxyConf = `
defaults
	mode tcp
	timeout connect 5s
	timeout client 1m
	timeout server 1m
	timeout check 10s
	default-server send-proxy-v2 check inter 1s fall 3 rise 1
	option httpchk GET /readyz
listen mx
	bind BINDMX
	server fe1 MX0 port HEALTH0
	server fe2 MX1 port HEALTH1
listen submission
	bind BINDSUB
	server fe1 SUBMISSION0 port HEALTH0
	server fe2 SUBMISSION1 port HEALTH1
`
