//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"net/http"
	"net/textproto"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/lab/internal/page"
)

// HAProxy runs in front of two Dovecots, configured as in
// docs/pair/without-postfix.md. Whatever happens to the members, IMAP sessions
// must stay open and users must never reach the passive copy. After each
// activation, users must be routed to the new active copy.
func TestUsersFollowOnlyTheActiveCopy(t *testing.T) {
	t.Parallel()
	if !runInNamespace(t) {
		return
	}
	h := newHosts(t, 3)
	b := startOnHosts(t, h)
	m1, m2, m3 := b.Members[0], b.Members[1], b.Members[2]
	first, second := startReachableDovecot(t), startReachableDovecot(t)
	b.cli("config", "set", "failover-after=5s")
	b.cli("database", "add", "DB2", "--copy", "a=lmtp://"+mailboxHost+":"+portOf(t, first.addr))
	b.cli("database", "copy", "add", "DB2", "b=lmtp://"+mailboxHost+":"+portOf(t, second.addr))
	b.cli("database", "suspend-activation", "DB2") // a busy machine must not cause a failover
	b.awaitHealthyCopy("DB2", "b")
	b.cli("database", "activate", "DB2", "--copy", "b") // HAProxy would prefer the first server

	p := newIMAPProxy(b, first, second)
	p.active = second
	p.checkDuring("HAProxy starts", p.start)
	p.openSession()
	p.checkDuring("a member is stopped", m1.Stop)
	b.startMember(m1)
	b.awaitReady()
	leader := b.leader()
	p.checkDuring("the leader hangs", func() { _ = leader.Signal(syscall.SIGSTOP) })
	_ = leader.Signal(syscall.SIGCONT)

	for _, other := range []int{1, 2} {
		h.cut(0, other)
		h.cut(other, 0)
	}
	b.eventually("the other members activate copy a", func() error {
		_, err := b.CLIOn(b.ctx, m2, "database", "activate", "DB2", "--copy", "a")
		return err
	})
	checkActiveCopyIsUnknown(t, m1)
	p.awaitMove(first)
	p.checkDuring("a member is cut off, and has missed the activation", func() {})
	p.checkDuring("a member is killed, and there is no quorum", func() { b.kill(m2) })
	p.checkDuring("only the outdated member runs", func() { b.kill(m3) })
	p.checkDuring("the quorum returns", func() {
		b.startMember(m2)
		b.startMember(m3)
	})

	b.kill(m1)
	b.awaitHealthyCopy("DB2", "b")
	p.checkDuring("the outdated member is dead", func() {})
	b.kill(m2)
	p.checkDuring("HAProxy is reloaded without a quorum", p.reload)
	b.startMember(m2)

	b.awaitHealthyCopy("DB2", "b")
	b.cli("database", "resume-activation", "DB2")
	first.kill()
	if got := readBannerWithin(imapProxyAddr, time.Minute); !strings.Contains(got, second.dir) {
		t.Errorf("a connection was not held until the failover: %q", got)
	}
	p.awaitMove(second)
}

// observationTime is longer than HAProxy takes to mark a server as down.
const observationTime = 5 * time.Second

// startReachableDovecot starts a Dovecot that members in other network
// namespaces can reach.
func startReachableDovecot(t *testing.T) *dovecot {
	t.Helper()
	d := newDovecot(t)
	runCommand(t, "sh", "-ec", `mkdir -p "$0"; echo 'listen = *' >>"$0/local.conf"`, filepath.Join(d.dir, "etc"))
	d.start()
	return d
}

func checkActiveCopyIsUnknown(t *testing.T, m *loopback.Member) {
	t.Helper()
	resp, err := http.Get("http://" + m.HTTP + "/active/DB2/b")
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	if resp.StatusCode != http.StatusServiceUnavailable {
		t.Errorf("%s missed an activation, and responded %s", m.Name, resp.Status)
	}
}

// imapProxy is an HAProxy configured as in docs/pair/without-postfix.md, along
// with a user who keeps a session open through it.
type imapProxy struct {
	b       *boundary
	config  string // path
	master  *os.Process
	active  *dovecot
	session *textproto.Conn
}

// imapProxyAddr uses the documented port, which is free in the test's network
// namespace.
const imapProxyAddr = "127.0.0.1:143"

// debianDefaults stands in for the configuration file in Debian's package,
// which the guide adds to.
const debianDefaults = `
defaults
	mode http
	option httplog
	timeout connect 5000
	timeout client 50000
	timeout server 50000
`

func newIMAPProxy(b *boundary, first, second *dovecot) *imapProxy {
	b.t.Helper()
	text := page.Read(b.t, "pair/without-postfix").Replace("DB1", "DB2", "mbx1.example.org", first.imap,
		"server b mbx2.example.org\n", "server b "+second.imap+"\nserver c "+freePort(b.t)+"\n", // copy c does not exist yet
		"mx1.example.org:8125", b.Members[0].HTTP, "mx2.example.org:8125", b.Members[1].HTTP, "mx3.example.org:8125", b.Members[2].HTTP,
	).Block("listen imap")
	p := &imapProxy{b: b, config: filepath.Join(b.t.TempDir(), "haproxy.cfg")}
	writeText(b.t, p.config, debianDefaults+text, 0o600)
	return p
}

// start runs HAProxy with a master process, as its systemd unit does.
func (p *imapProxy) start() {
	p.b.t.Helper()
	cmd := exec.Command("haproxy", "-W", "-db", "-f", p.config)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stdout
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	if err := cmd.Start(); err != nil {
		p.b.t.Fatal(err)
	}
	p.master = cmd.Process
	p.b.t.Cleanup(func() { _ = cmd.Process.Signal(syscall.SIGTERM); _ = cmd.Wait() })
}

func (p *imapProxy) reload() {
	p.b.t.Helper()
	if err := p.master.Signal(syscall.SIGUSR2); err != nil {
		p.b.t.Fatal(err)
	}
}

// checkDuring triggers event while users are continuously connecting. None may
// reach the passive copy, the open session must survive, and new connections
// must reach the active copy afterwards.
func (p *imapProxy) checkDuring(what string, event func()) {
	t := p.b.t
	t.Helper()
	ctx, cancel := context.WithCancel(p.b.ctx)
	var users sync.WaitGroup
	defer users.Wait()
	defer cancel()
	users.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
			if got := readBanner(imapProxyAddr); got != "" && !strings.Contains(got, p.active.dir) {
				t.Errorf("%s: a user reached the passive copy: %s", what, got)
				return
			}
		}
	})
	event()
	time.Sleep(observationTime)
	p.awaitActiveCopy(what)
	if p.session == nil {
		return
	}
	if _, err := runIMAP(p.session, "NOOP"); err != nil {
		t.Fatalf("%s: the session was closed: %v", what, err)
	}
}

func (p *imapProxy) awaitActiveCopy(what string) {
	p.b.t.Helper()
	p.b.eventually(what+": users reach the active copy", func() error {
		if got := readBanner(imapProxyAddr); !strings.Contains(got, p.active.dir) {
			return fmt.Errorf("%w: %q", errNotYet, got)
		}
		return nil
	})
}

// awaitMove waits until users are routed to the given server and the session on
// the old one has closed, then opens a new session.
func (p *imapProxy) awaitMove(to *dovecot) {
	p.b.t.Helper()
	p.active = to
	p.awaitActiveCopy("after an activation")
	p.b.eventually("the session on the old copy ends", func() error {
		if _, err := runIMAP(p.session, "NOOP"); err == nil {
			return errNotYet
		}
		return nil
	})
	p.openSession()
}

func (p *imapProxy) openSession() {
	p.b.t.Helper()
	p.session = logInByIMAP(p.b.t, imapProxyAddr, "ann", "none")
}

// logInByIMAP opens a session that is closed when the test ends.
func logInByIMAP(t *testing.T, addr, user, password string) *textproto.Conn {
	t.Helper()
	c, err := textproto.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	if _, err := runIMAP(c, "LOGIN "+user+" "+password); err != nil {
		t.Fatal(err)
	}
	return c
}

// runIMAP sends a command and returns the lines preceding the tagged response.
func runIMAP(c *textproto.Conn, command string) (string, error) {
	if err := c.PrintfLine("tag %s", command); err != nil {
		return "", err
	}
	var text strings.Builder
	for {
		line, err := c.ReadLine()
		switch {
		case err != nil:
			return "", err
		case strings.HasPrefix(line, "tag OK"):
			return text.String(), nil
		case strings.HasPrefix(line, "tag "):
			return "", fmt.Errorf("%s: %s", command, line)
		}
		text.WriteString(line + "\n")
	}
}
