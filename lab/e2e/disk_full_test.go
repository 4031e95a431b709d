//go:build e2e

package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"net/smtp"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"mailraft/cmd/mailraft/loopback"
)

// A flood of mail fills the disks of all members, which is critical. The documented command
// frees them, although all of the mail is new.
func TestFullDisks(t *testing.T) {
	if !runInNamespace(t) {
		return
	}
	runCommand(t, "ip", "link", "set", "lo", "up")
	b := startWithOptions(t, loopback.Options{Params: slowTakeover, Edit: func(_ int, text string) string {
		dir := regexp.MustCompile(`(?m)^dir = "(.*)"`).FindStringSubmatch(text)[1]
		runCommand(t, "mkdir", "-p", dir)
		runCommand(t, "mount", "-t", "tmpfs", "-o", "size=500m", "tmpfs", dir)
		t.Cleanup(func() { runCommand(t, "umount", dir) })
		return strings.Replace(text, `"256MiB"`, `"100MiB"`, 1)
	}})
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
			return errors.New("it accepts mail")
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
		b.awaitAdvice(m, "No member accepts mail. "+m.Name+" does not, because its disk is full.", "df -h")
	}

	b.cli("config", "set", "safety-net-hold-time=1s", "--consent", "dev")
	begin := time.Now()
	for _, m := range b.Members {
		b.eventually(m.Name+" accepts mail again", func() error { return send(m) })
	}
	t.Logf("all members accept mail again after %s", time.Since(begin).Round(time.Second))
}
