//go:build e2e

package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/smtp"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"mailraft/cmd/mailraft/loopback"
)

// TestFullDisks floods the cluster until every member's disk is full, which is
// a critical condition. The documented command must free up space even though
// all the mail is recent.
func TestFullDisks(t *testing.T) {
	if !runInNamespace(t) {
		return
	}
	b := startOnSmallDisks(t, "500m", "100MiB")
	content := bytes.Repeat([]byte(strings.Repeat("x", 70)+"\r\n"), 100_000)
	send := func(m *loopback.Member) error {
		return smtp.SendMail(m.SMTP, nil, "bomber@example.org", []string{"u@example.test"}, content)
	}
	for _, m := range b.Members {
		b.eventually(m.Name+" refuses mail", func() error {
			for range 100 {
				if err := send(m); err != nil && strings.HasPrefix(err.Error(), "452 ") {
					return nil
				}
			}
			return errors.New("the member still accepts mail")
		})
	}
	for _, m := range b.Members {
		b.eventually("the full disks are critical", func() error {
			out, err := exec.CommandContext(b.ctx, exe, "check", "--socket", m.Socket).CombinedOutput()
			if e := (*exec.ExitError)(nil); !errors.As(err, &e) || e.ExitCode() != 2 {
				return fmt.Errorf("%v: %s", err, out)
			}
			return nil
		})
		// The last member may have a little space left, but nowhere to store the second
		// copy.
		b.awaitAdvice(m, "No member is accepting mail.", "df -h --output=target,size,avail,iavail")
	}

	b.cli("config", "set", "safety-net-hold-time=1s", "--confirm", "dev")
	begin := time.Now()
	for _, m := range b.Members {
		b.eventually(m.Name+" accepts mail again", func() error { return send(m) })
	}
	t.Logf("all members accepted mail again after %s", time.Since(begin).Round(time.Second))
}

// startOnSmallDisks starts a cluster in which each member has its own small
// filesystem. Only clients at 127.0.0.1 are trusted.
func startOnSmallDisks(t *testing.T, size, minSpace string) *boundary {
	t.Helper()
	runCommand(t, "ip", "link", "set", "lo", "up")
	return startWithOptions(t, loopback.Options{Params: slowTakeover, EditConfig: func(_ int, text string) string {
		dir := regexp.MustCompile(`(?m)^dir = "(.*)"`).FindStringSubmatch(text)[1]
		runCommand(t, "mkdir", "-p", dir)
		runCommand(t, "mount", "-t", "tmpfs", "-o", "size="+size, "tmpfs", dir)
		t.Cleanup(func() { runCommand(t, "umount", dir) })
		return strings.NewReplacer("256MiB", minSpace, "127.0.0.0/8", "127.0.0.1/32").Replace(text)
	}})
}

// TestUntrustedClientFillsDisks floods all members with forged senders from
// many addresses in one network. Only that network may be deferred, even after
// a restart. The fix suggested by "mailraft status" must free up space, and a
// later resubmit request must report the gap.
func TestUntrustedClientFillsDisks(t *testing.T) {
	t.Parallel()
	if !runInNamespace(t) {
		return
	}
	b := startOnSmallDisks(t, "360m", "40MiB")
	large := bytes.Repeat([]byte(strings.Repeat("x", 998)+"\r\n"), 8000)
	small := []byte("Subject: small\r\n\r\nhello\r\n")
	sent := 0
	flood := func(m *loopback.Member, content []byte) error {
		sent++
		return sendFromAddress(fmt.Sprintf("127.0.9.%d", 1+sent%200), m.SMTP, fmt.Sprintf("forged%d@example.org", sent), content)
	}
	awaitDeferral := func(m *loopback.Member, content []byte) {
		b.eventually(m.Name+" defers the untrusted client", func() (err error) {
			for i := 0; i < 40 && err == nil; i++ {
				err = flood(m, content)
			}
			if err == nil || !strings.Contains(err.Error(), "you have used up your share") {
				return fmt.Errorf("the untrusted client got %v", err)
			}
			return nil
		})
	}
	for _, m := range b.Members {
		awaitDeferral(m, large)
	}
	restarted := b.Members[2]
	restarted.Stop()
	if err := restarted.Start(); err != nil {
		t.Fatal(err)
	}
	b.awaitReady()
	awaitDeferral(restarted, large)
	for _, m := range b.Members {
		b.eventually(m.Name+" accepts another client", func() error { return sendFromAddress("127.0.8.1", m.SMTP, "a@example.org", small) })
	}

	const remedy = "safetynet purge --client 127.0.9.0/24"
	b.eventually("the status names the untrusted client", func() error {
		_ = flood(b.Members[0], large[:900_000]) // the last large message may have left room for smaller ones
		if out, _ := b.CLIOn(b.ctx, b.Members[0], "status"); !strings.Contains(out, "mailraft "+remedy) {
			return errors.New(out)
		}
		return nil
	})
	b.eventually("the flood is delivered", func() error {
		if ids := b.cli("message", "list", "--client", "127.0.9.0/24", "-o", "id"); ids != "" {
			return errors.New(ids)
		}
		return nil
	})
	b.cli(strings.Fields(remedy + " --confirm dev")...)
	begin := time.Now()
	for _, m := range b.Members {
		b.eventually(m.Name+" has space again", func() error {
			st, err := b.Status(b.ctx, m)
			if err != nil || st.Member.Pressure.Resources[0].Value < 200<<20 {
				return fmt.Errorf("%+v, %v", st.Member.Pressure, err)
			}
			return nil
		})
	}
	t.Logf("disk space was freed after %s", time.Since(begin).Round(time.Second))
	b.eventually("the network may send again", func() error { return flood(b.Members[0], small) })
	if out := b.cli("resubmit", "add", "--database", "DB1", "--dry-run"); !strings.Contains(out, "administrator purged some mail") {
		t.Errorf("the resubmit request reports no gap:\n%s", out)
	}
}

// sendFromAddress sends a message from a local IP address.
func sendFromAddress(ip, server, sender string, content []byte) error {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(ip)}}
	conn, err := dialer.Dial("tcp", server)
	if err != nil {
		return err
	}
	defer conn.Close()
	c, err := smtp.NewClient(conn, "localhost")
	if err != nil {
		return err
	}
	if err := errors.Join(c.Mail(sender), c.Rcpt("u@example.test")); err != nil {
		return err
	}
	w, err := c.Data()
	if err != nil {
		return err
	}
	_, err = w.Write(content)
	return errors.Join(err, w.Close())
}
