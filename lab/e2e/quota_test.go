//go:build e2e

package e2e

import (
	"fmt"
	"net/smtp"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"mailraft/lab/internal/page"
)

// TestFullMailbox runs the commands under "A mailbox is full" in
// docs/queue/missing-mail.md against a real Dovecot.
func TestFullMailbox(t *testing.T) {
	t.Parallel()
	b := startBoundary(t, map[string]string{"retry-schedule": "1h", "shadow-resubmit-time-span": "10m"})
	d := newDovecot(t)
	d.writePrograms()
	restart := func(quota, settings string) {
		if d.cmd != nil {
			d.stop()
		}
		const local = "mail_plugins = quota\nplugin {\n  quota = maildir\n  quota_grace = 0\n  quota_rule = *:storage=%s\n}\n%s"
		writeText(t, filepath.Join(d.dir, "etc", "local.conf"), fmt.Sprintf(local, quota, settings), 0o644)
		d.start()
	}
	send := func(subject string) {
		text := "Subject: " + subject + "\r\n\r\n" + strings.Repeat("a line of the body\r\n", 500)
		if err := smtp.SendMail(b.Members[0].SMTP, nil, "sender@example.test", []string{"anna@example.org"}, []byte(text)); err != nil {
			t.Fatal(err)
		}
	}
	run := func(commands string) string {
		cmd := exec.CommandContext(b.ctx, "bash", "-e", "-o", "pipefail", "-c", commands)
		cmd.Env = append(os.Environ(), "PATH="+filepath.Join(d.dir, "bin")+":"+os.Getenv("PATH"), "MAILRAFT_SOCKET="+b.Members[0].Socket)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", commands, err, out)
		}
		return string(out)
	}
	awaitListed := func(filter string) {
		b.eventually("a message is listed with "+filter, func() error {
			if strings.TrimSpace(run("mailraft message list -o id "+filter)) == "" {
				return errNotYet
			}
			return nil
		})
	}
	awaitStored := func(subject string) {
		b.eventually("the mailbox has the message "+subject, func() error {
			if run("doveadm search -u anna@example.org subject "+subject) == "" {
				return errNotYet
			}
			return nil
		})
	}
	guide := page.Read(t, "queue/missing-mail")
	restart("1k", "")
	b.cli("database", "add", "DB2", "--copy", "a=lmtp://"+d.addr)
	b.cli("directory", "domain", "add", "example.org", "--any-mailbox", "--database", "DB2")

	send("returned")
	if report := b.awaitMessage("sender"); !strings.Contains(report, "Status: 5.2.2") {
		t.Errorf("the sender got:\n%s", report)
	}
	awaitListed("--recipient anna@example.org --state failed")
	restart("1M", "")
	run(guide.Block("--bounced"))
	awaitStored("returned")

	restart("1k", guide.Block("quota_full_tempfail"))
	send("waiting")
	awaitListed("--error-match 4.2.2")
	restart("1M", "")
	run(guide.Block("message retry"))
	awaitStored("waiting")
	guide.CheckComplete("")
}
