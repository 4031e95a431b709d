//go:build e2e

package hosts

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"mailraft/lab/internal/page"
)

// maxCommands limits how many commands docs/queue/install.md may take to
// get from installing the package to a delivered test message.
const maxCommands = 11

// TestPackage follows docs/queue/install.md to install the package on
// three machines. While mail arrives, one machine loses power, another loses
// its disk, and all three are upgraded. Removing the package must keep the data,
// and leave users able to log in to Dovecot without leaving its LMTP port open.
func TestPackage(t *testing.T) {
	packages := runOnHosts(t, 3, "this", "next")
	if packages == "" {
		return
	}
	a := &administrator{t: t}
	t.Cleanup(a.printLogs)
	install, operate := page.Read(t, "queue/install"), page.Read(t, "queue/recipients", "queue/recovery")
	server := startMailboxServer(t)

	copyPackage(t, packages+"/this", allHosts...)
	began := time.Now()
	for _, host := range allHosts {
		a.runBlock(host, install.Section("Install the package")[0])
	}
	create := install.Section("Create the cluster with tokens")
	a.runBlock("host1", create[0])
	for _, host := range allHosts[1:] {
		a.runBlock(host, create[1])
	}
	a.runBlock("host1", install.Section("Add a database, a domain and a mailbox")[0])
	a.runBlock("host1", install.Section("Send a test message")[0])
	retry(t, server.checkAnyMessage)
	t.Logf("installed with %d commands in %.0f seconds", a.commands, time.Since(began).Seconds())
	if a.commands > maxCommands {
		t.Errorf("docs/queue/install.md needs %d commands, want at most %d", a.commands, maxCommands)
	}
	a.awaitHealthy()
	a.startFrontend("host1")
	a.checkUsers("host1")
	a.startConsole("host1")
	a.checkImportTimer("host1", operate)
	stop := server.send(t)

	debianHosts(t, "", "kill", "host3")
	debianHosts(t, "", "start", "host3")
	a.awaitHealthy()

	debianHosts(t, "", "wipe", "host2")
	debianHosts(t, "", "start", "host2")
	copyPackage(t, packages+"/this", "host2")
	a.runBlock("host2", install.Section("Install the package")[0])
	for _, block := range operate.Section("Replace a failed member") {
		a.runBlock("host2", block)
	}
	a.awaitHealthy()

	copyPackage(t, packages+"/next", allHosts...)
	for _, host := range allHosts { // in the same minute, as unattended upgrades do
		a.runBlock(host, install.Section("Install the package")[0])
	}
	for _, host := range allHosts {
		retry(t, func() error {
			// The command fails while another member restarts.
			if out, _ := tryDebianHosts("", "run", host, "--", "mailraft", "status"); !strings.Contains(out, "version 0.2.0") {
				return fmt.Errorf("%s is not running the new version:\n%s", host, out)
			}
			return nil
		})
	}
	a.awaitHealthy()
	if out := a.typeCommand("host1", "systemctl is-active mailraft-frontend && ls -l /proc/$(systemctl show --property=MainPID --value mailraft-frontend)/exe"); strings.Contains(out, "deleted") {
		t.Errorf("the frontend is still running the old version:\n%s", out)
	}
	a.awaitConsole("host1")
	stop()

	// The package is upgraded while a member starts without a quorum.
	a.typeCommand("host1", "systemctl stop mailraft")
	a.typeCommand("host2", "systemctl stop mailraft")
	a.typeCommand("host3", `systemctl restart --no-block mailraft
		timeout 60 sh -c 'until [ $(systemctl is-active mailraft) = activating ]; do sleep 0.1; done'
		pid=$(systemctl show --property=MainPID --value mailraft)
		/var/lib/dpkg/info/mailraft.postinst configure
		timeout 60 sh -c "while [ \$(systemctl show --property=MainPID --value mailraft) = $pid ]; do sleep 1; done"`)

	a.typeCommand("host3", "ls /usr/share/doc/mailraft/docs/queue/members.md")
	a.setUpDovecot("host3")
	a.checkSetupRules("host3")
	a.typeCommand("host3", "! dpkg --remove mailraft")
	a.typeCommand("host3", "mailraft dovecot setup --undo && ! nft list ruleset | grep mailraft")
	a.typeCommand("host3", "apt remove -y mailraft")
	if out := a.typeCommand("host3", "apt purge -y mailraft"); !strings.Contains(out, "rm -r /var/lib/mailraft") {
		t.Errorf("the package did not say how to delete its data:\n%s", out)
	}
	a.typeCommand("host3", "ls /var/lib/mailraft/content/*")
	a.typeCommand("host3", "systemctl restart dovecot && "+selectInbox)
}

// setUpDovecot sets up a single Dovecot server. The user Anna is in Dovecot's
// own group, as a webmail's user might be.
func (a *administrator) setUpDovecot(host string) {
	a.installPackages(host, "dovecot-imapd", "dovecot-lmtpd", "dovecot-sieve", "nftables")
	a.typeCommand(host, "useradd --create-home --groups dovecot,mail anna && echo anna:secret | chpasswd")
	a.typeCommand(host, "systemctl stop dovecot && mailraft dovecot setup >/dev/null && systemctl start dovecot && "+selectInbox)

	const connect = `runuser -u anna -- perl -MIO::Socket::UNIX -e 'IO::Socket::UNIX->new(shift) or print $!' `
	if out := a.typeCommand(host, connect+"/run/dovecot/empty/mailraft-hook"); !strings.Contains(out, "Permission denied") {
		a.t.Errorf("Anna could flood the hook's socket: %q", out)
	}
}

// checkSetupRules checks that LMTP stays restricted whatever happens to nftables.
func (a *administrator) checkSetupRules(host string) {
	const hasRules = "nft list ruleset | grep 'dport 24 reject'"
	const awaitRules = "for i in $(seq 30); do " + hasRules + " && break; sleep 1; done | grep ."
	a.typeCommand(host, hasRules)

	a.typeCommand(host, "echo 'table inet backup' >/etc/mailraft/firewall.old.nft")
	a.typeCommand(host, "nft flush ruleset && systemctl restart mailraft-firewall && "+hasRules+" && ! nft list table inet backup")
	a.typeCommand(host, "nft -f /etc/nftables.conf && "+awaitRules)
	a.typeCommand(host, "systemctl start nftables && systemctl stop nftables && "+awaitRules)

	debianHosts(a.t, "", "stop", host)
	debianHosts(a.t, "", "start", host)
	a.typeCommand(host, hasRules+" && systemctl is-active mailraft-firewall-watch")
}

// selectInbox succeeds if Anna can log in and select her inbox.
const selectInbox = `exec 3<>/dev/tcp/127.0.0.1/143 &&
	printf '%s\r\n' 'a LOGIN anna secret' 'b SELECT INBOX' 'c LOGOUT' >&3 && grep '^b OK' <&3`

// startFrontend follows docs/queue/frontend.md to set up a frontend on a
// member's machine.
func (a *administrator) startFrontend(host string) {
	p := page.Read(a.t, "queue/frontend").Replace("192.0.2.25:25", "127.0.0.1:2525",
		"10.0.0.11:25", "127.0.0.1:2526", "10.0.0.11", "127.0.0.1", "10.0.0.5", "127.0.0.1")

	listener, _, _ := strings.Cut(p.Block("proxy-from"), "[http]") // the member already listens on loopback
	debianHosts(a.t, "\n"+listener, "run", host, "--", "tee", "-a", "/etc/mailraft/mailraft.toml")
	a.typeCommand(host, "mailraft config check && systemctl restart mailraft")
	a.awaitHealthy()

	// The member doesn't listen on port 465, so that listener would never be ready.
	config := p.Block("[[listener]]")
	config = config[:strings.LastIndex(config, "[[listener]]")]
	debianHosts(a.t, config, "run", host, "--", "tee", "/etc/mailraft-frontend/frontend.toml")
	a.runBlock(host, p.Block("systemctl enable"))
	retry(a.t, func() error {
		_, err := tryDebianHosts("", "run", host, "--", "bash", "-c", probeFrontend)
		return err
	})
}

// probeFrontend succeeds if the frontend has found a member that accepts mail.
const probeFrontend = `exec 3<>/dev/tcp/127.0.0.1/8126 && printf 'GET /readyz HTTP/1.0\r\n\r\n' >&3 && grep -q '200 OK' <&3`

var allHosts = []string{"host1", "host2", "host3"}

// copyPackage copies the package in dir to root's home directory, where
// commands are run.
func copyPackage(t *testing.T, dir string, hosts ...string) {
	t.Helper()
	files, err := filepath.Glob(dir + "/*.deb")
	if err != nil || len(files) != 1 {
		t.Fatalf("%s has the packages %q, want one: %v", dir, files, err)
	}
	for _, host := range hosts {
		debianHosts(t, "", "run", host, "--", "sh", "-c", "rm -f /root/*.deb")
		debianHosts(t, "", "copy", files[0], host+":/root/")
	}
}

// printLogs prints the tail of each machine's log if the test has failed.
func (a *administrator) printLogs() {
	for _, host := range allHosts {
		if a.t.Failed() {
			out, _ := tryDebianHosts("", "run", host, "--", "journalctl", "--no-pager", "-o", "cat", "-n", "40", "-u", "mailraft")
			a.t.Logf("%s:\n%s", host, out)
		}
	}
	for _, host := range a.mailboxHosts() {
		out, err := tryDebianHosts("", "run", host, "--", "journalctl", "--no-pager", "-n", "40", "-u", "dovecot", "-u", "mailraft-host")
		if a.t.Failed() && err == nil { // not all tests have these machines
			a.t.Logf("%s:\n%s", host, out)
		}
	}
}
