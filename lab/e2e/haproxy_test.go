//go:build e2e

package e2e

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/lab/internal/page"
)

// The frontend and HAProxy, configured as in docs/queue/frontend.md, must
// behave the same: members see the client's address, and a drained member gets
// no new connections.
func TestHAProxy(t *testing.T) {
	t.Parallel()
	b := startWithOptions(t, loopback.Options{Frontend: true})
	balancer := freePort(t)
	replacements := []string{"192.0.2.25:25", balancer}
	for i, m := range b.Members[:2] {
		_, health, _ := net.SplitHostPort(m.HTTP)
		replacements = append(replacements, fmt.Sprintf("10.0.0.1%d:25 port 8125", i+1), m.ProxiedSMTP+" port "+health)
	}
	startHAProxy(t, t.TempDir(), page.Read(t, "queue/frontend").Replace(replacements...).Block("httpchk"))
	out := startSink(t)
	b.cli("directory", "domain", "add", "partner.test", "--next-hop", "smtp://"+out.addr)
	b.cli("boundary", "drain", "m1")
	for i, addr := range []string{balancer, b.Frontend.SMTP} {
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

// An untrusted client could exhaust HAProxy by holding on to connections that
// the server has closed. For a while, though, a slow client looks exactly the
// same.
func TestHAProxyDropsHalfClosedConnectionsWithoutLosingData(t *testing.T) {
	t.Parallel()
	installed, err := os.ReadFile("../../mailhost/install/files/haproxy.cfg")
	if err != nil {
		t.Fatal(err)
	}

	for name, config := range map[string]string{
		"installed": string(installed),
		"dovecot":   page.Read(t, "pair/without-postfix").Block("httpchk"),
		"frontend":  page.Read(t, "queue/frontend").Block("httpchk"),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			config, _, _ = strings.Cut(config, "listen members")
			timeouts := strings.Join(regexp.MustCompile(`(?m)^\s+timeout .*\n`).FindAllString(config, -1), "")
			timeouts = strings.Replace(timeouts, "client-fin 30s", "client-fin 200ms", 1)

			// The first download fits in the kernel's buffers, but the second doesn't.
			for _, size := range []int64{300 << 10, 16 << 20} {
				client, server := connectThroughHAProxy(t, timeouts)
				dropped := make(chan error, 1)
				go func() {
					_, _ = server.Write(make([]byte, size)) // the client counts
					_ = server.(*net.TCPConn).CloseWrite()
					_, err := server.Read(make([]byte, 1))
					dropped <- err
				}()

				for _, part := range []int64{size - 250<<10, 250 << 10} {
					time.Sleep(time.Second)
					if _, err := io.CopyN(io.Discard, client, part); err != nil {
						t.Fatalf("a slow client did not receive all %d bytes: %v", size, err)
					}
				}
				if err := <-dropped; os.IsTimeout(err) {
					t.Fatal("HAProxy kept a connection that the server had closed")
				}
			}
		})
	}
}

// connectThroughHAProxy starts HAProxy with the given timeouts and returns both
// ends of a connection through it.
func connectThroughHAProxy(t *testing.T, timeouts string) (client, server net.Conn) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	proxy, deadline := freePort(t), time.Now().Add(2*time.Minute)
	startHAProxy(t, t.TempDir(), fmt.Sprintf("listen users\n mode tcp\n bind %s\n%s server a %s\n", proxy, timeouts, listener.Addr()))

	for client == nil {
		time.Sleep(100 * time.Millisecond)
		if client, err = net.Dial("tcp", proxy); time.Now().After(deadline) {
			t.Fatalf("HAProxy did not start: %v", err)
		}
	}
	_ = client.(*net.TCPConn).SetReadBuffer(64 << 10) // so that the rest of a download stays buffered on HAProxy's side
	if server, err = listener.Accept(); err != nil {
		t.Fatal(err)
	}

	for _, c := range []net.Conn{client, server} {
		_ = c.SetDeadline(deadline)
		t.Cleanup(func() { c.Close() })
	}
	return client, server
}

// readBanner returns an SMTP server's greeting, or "" if it doesn't respond.
func readBanner(addr string) string { return readBannerWithin(addr, 10*time.Second) }

func readBannerWithin(addr string, timeout time.Duration) string {
	c, err := net.DialTimeout("tcp", addr, 5*time.Second)
	if err != nil {
		return ""
	}
	defer c.Close()
	c.SetReadDeadline(time.Now().Add(timeout))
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
