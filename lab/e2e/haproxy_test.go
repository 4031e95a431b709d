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
	"mailraft/lab/page"
)

// A front end and HAProxy, as docs/frontend.md configures it, do the same job: members know the address of the
// client, and a drained member gets no more connections.
func TestHAProxy(t *testing.T) {
	t.Parallel()
	b := startWithOptions(t, loopback.Options{FrontEnd: true})
	balancer := freePort(t)
	replacements := []string{"192.0.2.25:25", balancer}
	for i, m := range b.Members[:2] {
		_, health, _ := net.SplitHostPort(m.HTTP)
		replacements = append(replacements, fmt.Sprintf("10.0.0.1%d:25 port 8125", i+1), m.Proxied+" port "+health)
	}
	startHAProxy(t, t.TempDir(), page.Read(t, "frontend").Replace(replacements...).Block("httpchk"))
	out := startSink(t)
	b.cli("directory", "domain", "add", "partner.test", "--next-hop", "smtp://"+out.addr)
	b.cli("boundary", "drain", "m1")
	for i, addr := range []string{balancer, b.FrontEnd.SMTP} {
		b.eventually("m1 gets no more connections from "+addr, func() error {
			for range 10 {
				if got := readBanner(addr); !strings.HasPrefix(got, "220 m") || strings.HasPrefix(got, "220 m1.") {
					return fmt.Errorf("%w: %s", errNotYet, got)
				}
			}
			return nil
		})
		client := fmt.Sprintf("127.0.0.%d", 9+i)
		runCommand(t, "swaks", "--server", addr, "--local-interface", client, "--from", "anna@far.test", "--to", "bob@partner.test")
		b.eventually("the message arrives with the address "+client, func() error {
			out.mu.Lock()
			defer out.mu.Unlock()
			if !strings.Contains(strings.Join(out.text, ""), "["+client+"]") {
				return errNotYet
			}
			return nil
		})
	}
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
