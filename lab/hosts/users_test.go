//go:build e2e

// This file checks that the package's services and monitoring tools only have
// the privileges they need, on a machine that runs both a member and a
// frontend.

package hosts

import (
	"strings"

	"mailraft/lab/internal/page"
)

const (
	memberKeyFile = "/etc/mailraft/mx.key"
	secret        = "text-of-a-secret"
)

// checkUsers checks what the frontend's user and a monitoring user are allowed to do.
func (a *administrator) checkUsers(host string) {
	a.typeCommand(host, "echo "+secret+" | install -m 640 -g mailraft /dev/stdin "+memberKeyFile)
	a.typeCommand(host, "useradd nagios")
	a.typeCommand(host, "usermod -a -G mailraft-status nagios")
	frontend := strings.TrimSpace(a.typeCommand(host, "stat -c %U /proc/$(systemctl show --property=MainPID --value mailraft-frontend)"))
	content := strings.TrimSpace(a.typeCommand(host, "ls /var/lib/mailraft/content/*.seg | head -1"))
	may := func(user, command string) bool {
		_, err := tryDebianHosts("", "run", host, "--", "runuser", "-u", user, "--", "sh", "-c", command)
		return err == nil
	}
	for _, command := range []string{"head -c1 " + content, "cat " + memberKeyFile, "mailraft message list"} {
		if !may("mailraft", command) {
			a.t.Errorf("the member's user cannot run: %s", command)
		}
		for _, user := range []string{frontend, "nagios"} {
			if may(user, command) {
				a.t.Errorf("%s can run: %s", user, command)
			}
		}
	}
	const askStatus = "mailraft status | grep host2"
	if may(frontend, askStatus) {
		a.t.Error("the frontend's user can read the member's status")
	}
	if !may("nagios", askStatus) {
		a.t.Error("the group mailraft-status cannot read the status")
	}
}

// checkImportTimer imports a list using the timer's service unit. It then
// replaces the list with links to secrets, which must not leak into the
// journal.
func (a *administrator) checkImportTimer(host string, operate *page.Page) {
	const list, unit = "/etc/postfix/relay_recipients", "mailraft-import@etc-postfix-relay_recipients.service"
	a.typeCommand(host, "mkdir -p /etc/postfix && echo 'listed@example.org OK' >"+list)
	a.typeCommand(host, "set -e\n"+operate.Block("unit=$(systemd-escape"))
	a.typeCommand(host, "systemctl stop "+strings.Replace(unit, ".service", ".timer", 1))
	a.typeCommand(host, "systemctl start "+unit)
	a.typeCommand(host, "mailraft directory mailbox list | grep listed@example.org")

	a.typeCommand(host, "install -m 600 "+memberKeyFile+" /etc/file-of-root")
	a.typeCommand(host, "install -m 600 -o mailraft "+memberKeyFile+" /var/lib/mailraft/file-of-member")
	for _, target := range []string{"/etc/file-of-root", memberKeyFile, "/var/lib/mailraft/file-of-member"} {
		a.typeCommand(host, "ln -sf "+target+" "+list+" && systemctl reset-failed && ! systemctl start "+unit)
	}
	if out := a.typeCommand(host, "journalctl --sync && journalctl --no-pager -o cat -u "+unit); strings.Contains(out, secret) {
		a.t.Errorf("the import read a secret through a link:\n%s", out)
	}
	a.typeCommand(host, "rm /var/lib/mailraft/file-of-member")

	a.typeCommand(host, "(mailraft status || true) | grep 'of relay_recipients was rejected'")
	a.typeCommand(host, "rm "+list+" && echo 'listed@example.org OK' >"+list+" && systemctl reset-failed && systemctl start "+unit)
}
