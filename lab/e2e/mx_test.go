//go:build e2e

package e2e

import (
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"mailraft/cmd/mailraft/loopback"
)

// Mail is delivered directly to a domain's MX hosts. If the domain doesn't
// exist, has a null MX or points back to the cluster, the sender must get a
// bounce.
func TestDirectDelivery(t *testing.T) {
	t.Parallel()
	if !runInNamespace(t) {
		return
	}
	h := newHosts(t, 3)
	const live, dead = "10.77.99.9", "10.77.99.8"
	h.ip("addr add %s/32 dev lo", live)
	h.ip("addr add %s/32 dev lo", dead) // no server listens here
	out := startSinkAt(t, net.JoinHostPort(live, "25"))
	startNameServer(t, "--mx-host=two.test,dead.hosts.test,10", "--mx-host=two.test,live.hosts.test,20", "--host-record=dead.hosts.test,"+dead, "--host-record=live.hosts.test,"+live,
		"--host-record=alone.test,"+live, "--dns-rr=null.test,15,000000", "--mx-host=back.test,m1.hosts.test,10", "--host-record=m1.hosts.test,"+hostAddr(0))
	const port = "2626"
	b := startWithOptions(t, loopback.Options{
		Host: hostAddr,
		Wrap: func(i int) []string { return []string{"ip", "netns", "exec", fmt.Sprintf("h%d", i)} },
		EditConfig: func(i int, text string) string {
			return text + fmt.Sprintf("\n[[smtp.listener]]\nlisten = %q\nrole = \"internal\"\nrelay-networks = [\"10.77.0.0/16\"]\n\n[deliver]\nresolvers = [%q]\n",
				net.JoinHostPort(hostAddr(i), port), mailboxHost)
		},
	})
	b.cli("directory", "domain", "add", "*", "--next-hop", "mx:")
	runCommand(t, "python3", "testdata/dsn.py", "send", hostAddr(0), port, "asks@example.test", "a@two.test=FAILURE", "b@alone.test=FAILURE",
		"c@null.test=FAILURE", "d@gone.test=FAILURE", "e@back.test=FAILURE")

	want := []string{
		"failed 5.1.10 rfc822; c@null.test rfc822; was+c@null.test message/rfc822",
		"failed 5.1.2 rfc822; d@gone.test rfc822; was+d@gone.test message/rfc822",
		"failed 5.4.6 rfc822; e@back.test rfc822; was+e@back.test message/rfc822",
	}
	b.eventually("the sender gets its reports", func() error {
		if got := b.reports("asks"); !slices.Equal(got, want) {
			return fmt.Errorf("%w: %q", errNotYet, got)
		}
		return nil
	})
	b.eventually("the other domains get their mail", func() error {
		if got := out.messages(); len(got) < 2 {
			return errNotYet
		}
		return nil
	})
	out.mu.Lock()
	defer out.mu.Unlock()
	if to := strings.Join(slices.Sorted(slices.Values(out.to)), " "); to != "RCPT TO:<a@two.test> RCPT TO:<b@alone.test>" {
		t.Errorf("delivered to %s", to)
	}
}

// startNameServer runs a dnsmasq that serves only the given records.
func startNameServer(t *testing.T, records ...string) {
	t.Helper()
	cmd := exec.Command("dnsmasq", append([]string{"--keep-in-foreground", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--user=root", "--pid-file=",
		"--listen-address=" + mailboxHost, "--bind-interfaces", "--local=/test/"}, records...)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Signal(syscall.SIGTERM); _ = cmd.Wait() })
}
