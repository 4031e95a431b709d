//go:build e2e

package hosts

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"mailraft/admin/api"
)

// maxReplaceCommands limits how many commands docs/pair/recovery.md may
// take to replace a server.
const maxReplaceCommands = 5

// These tests install a site and then replace both servers, one at a time. The
// first replacement has a new name and address, and a copy of the survivor's
// configuration. The second keeps the old name and address. On Debian 12, each
// install command is killed several times before it's allowed to finish.
func TestInterruptedReplacementOnDebian12(t *testing.T) { replaceServers(t, "bookworm", true) }
func TestSiteReplacesServersOnDebian13(t *testing.T)    { replaceServers(t, "trixie", false) }

func replaceServers(t *testing.T, release string, killsCommands bool) {
	t.Setenv("DEBIAN_RELEASE", release)
	packages := runOnHosts(t, 4, "this")
	if packages == "" {
		return
	}

	s := newSite(t)
	s.build()
	settings := s.readSettingsOf("host2")
	s.probe("host1", "before")

	copyPackage(t, packages+"/this", allHosts...)
	s.checkPreflight()
	s.checkMistakes()
	s.killsCommands = killsCommands
	s.followInstallGuide()
	s.killsCommands = false
	s.checkWitnessIsHarmless()

	s.replaceFirstServer(packages+"/this", killsCommands)
	s.replaceSecondServer(packages + "/this")

	s.runBlock("host2", "mailraft database activate --away-from 192.0.2.14\n")
	s.typeCommand("host4", "mailraft host disconnect && apt purge mailraft")
	s.typeCommand("host2", "mailraft host disconnect && apt purge mailraft")
	if now := s.readSettingsOf("host2"); now != settings {
		t.Errorf("the settings are\n%s\nbut were\n%s", now, settings)
	}
	s.typeCommand("host4", "! postconf -n | grep mailraft && postconf virtual_transport | grep dovecot-lmtp")
	s.probe("host2", "back")
}

// checkPreflight checks that a single run reports all preflight failures and
// changes nothing.
func (s *site) checkPreflight() {
	s.typeCommand("host1", "apt install ./mailraft_*_amd64.deb")
	s.typeCommand("host1", "ip address add 1.2.3.4/24 dev host0 && echo 'doveadm_password = short' >/etc/dovecot/conf.d/99-short.conf")
	before := s.readSettingsOf("host1")

	out := s.typeCommand("host1", "! mailraft host init 1.2.3.5")
	for _, remedy := range []string{"apt install haproxy", "apt install nftables", "openssl rand", "--confirm plain-text"} {
		if !strings.Contains(out, remedy) {
			s.t.Errorf("the failures don't suggest the fix %q", remedy)
		}
	}
	if now := s.readSettingsOf("host1"); now != before {
		s.t.Errorf("the settings are\n%s\nbut were\n%s", now, before)
	}

	s.typeCommand("host1", "ip address delete 1.2.3.4/24 dev host0 && rm /etc/dovecot/conf.d/99-short.conf")
}

// checkMistakes starts the installation on the empty server, pastes the wrong
// tokens, and gives up. It leaves the package uninstalled on both servers.
func (s *site) checkMistakes() {
	for _, host := range s.mailboxHosts() {
		s.typeCommand(host, "apt install ./mailraft_*_amd64.deb dovecot-lmtpd dovecot-sieve haproxy nftables")
	}
	checkRefused := func(host, token, remedy string) {
		if out := debianHosts(s.t, token, "run", host, "--", "sh", "-c", "! mailraft host join 2>&1"); !strings.Contains(out, remedy) {
			s.t.Errorf("the error on %s is missing %q:\n%s", host, remedy, out)
		}
	}

	tokens := printedToken.FindAllString(debianHosts(s.t, "", "run", "host2", "--", "mailraft", "host", "init", "192.0.2.11"), 2)
	checkRefused("host1", tokens[0], "paste the other token")
	checkRefused("host1", tokens[1], "--confirm more-mail")

	tokens = printedToken.FindAllString(debianHosts(s.t, "", "run", "host1", "--", "mailraft", "host", "init", "192.0.2.12"), 2)
	checkRefused("host2", tokens[1], "different clusters")

	for _, host := range s.mailboxHosts() {
		s.typeCommand(host, "mailraft host disconnect --confirm "+host+" && apt purge mailraft && rm -r /var/lib/mailraft")
	}
}

// checkWitnessIsHarmless checks that the cluster doesn't store the pair's
// secret, and that the witness can't redirect users to another host.
func (s *site) checkWitnessIsHarmless() {
	secret := strings.TrimSpace(s.typeCommand("host1", `cut -d '"' -f 2 /etc/dovecot/mailraft/secret.conf`))
	for _, host := range allHosts {
		s.typeCommand(host, "! grep -rl "+secret+" /var/lib/mailraft /etc/mailraft")
	}

	s.typeCommand("host3", "mailraft database copy set DB1 b --address lmtp://192.0.2.13:24")
	s.typeCommand("host1", "! mailraft host connect && ! grep 192.0.2.13:+ /etc/mailraft/haproxy.cfg")
	s.typeCommand("host3", "mailraft database copy set DB1 b --address lmtp://192.0.2.12:24")
	s.awaitInSync("b")
}

// replaceFirstServer kills and replaces the active server, which also runs the
// replication service.
func (s *site) replaceFirstServer(packages string, killsCommands bool) {
	debianHosts(s.t, "", "kill", "host1")
	s.awaitActive("b")
	s.probe("host2", "alone")

	s.buildServer("host4")
	archive := debianHosts(s.t, "", "run", "host2", "--", "sh", "-c", "tar -cC / etc/postfix etc/dovecot etc/mail.db | base64")
	debianHosts(s.t, archive, "run", "host4", "--", "sh", "-c", "base64 -d | tar -xC / && postconf -e myhostname=host4.example.org")
	s.typeCommand("host4", "systemctl restart postfix; systemctl restart dovecot; true") // the mailraft package isn't installed for Dovecot
	s.useNewFirstServer(packages, killsCommands)
}

func (s *site) useNewFirstServer(packages string, killsCommands bool) {
	s.killsCommands = killsCommands
	s.replace("host2", "host4", "a", packages)
	s.killsCommands = false
	s.typeCommand("host2", `! grep -r '192\.0\.2\.11\b' /etc/mailraft /etc/postfix/main.cf /etc/dovecot/mailraft`)

	s.probe("host4", "new-passive")
	s.runBlock("host2", "mailraft database activate --away-from 192.0.2.12\n")
	s.awaitLogin("host2")
	s.probe("host2", "new-active")
	s.awaitInSync("b")
}

// replaceSecondServer wipes and replaces the passive server. The replacement
// has the same name and address, but only the site's own configuration.
func (s *site) replaceSecondServer(packages string) {
	s.typeCommand("host4", "! mailraft host replace 192.0.2.12") // that server still runs

	debianHosts(s.t, "", "wipe", "host2")
	debianHosts(s.t, "", "start", "host2")
	s.buildServer("host2")

	s.replace("host4", "host2", "b", packages)
	s.probe("host2", "second")
}

// replace runs and counts the guide's commands, then waits until a failover would work.
func (s *site) replace(survivor, server, copy, packages string) {
	copyPackage(s.t, packages, server)
	blocks := s.Section("Replace a failed server")
	const readPIDs = "cat /run/dovecot/master.pid /var/spool/postfix/pid/master.pid"
	before, pids := s.commands, s.runScript(survivor, readPIDs)

	s.runBlock(survivor, strings.ReplaceAll(blocks[0], "192.0.2.14", "192.0.2.1"+strings.TrimPrefix(server, "host")))
	if s.runScript(survivor, readPIDs) != pids {
		s.t.Error("the survivor restarted Dovecot or Postfix")
	}
	if server == "host4" { // host1 is still listed as a member, but must stay locked out
		s.runScript(survivor, `mailraft host firewall && ! nft list table inet mailraft | grep '192\.0\.2\.11\b'`)
	}
	s.awaitDatabase("the new server cannot be activated", func(db api.Database) bool { return db.LookupCopy(copy).Replication.Unseeded })
	s.runBlock(server, blocks[1])
	if unused := s.runScript(survivor, "mailraft boundary tokens -o json"); strings.Contains(unused, `"member"`) {
		s.t.Errorf("tokens for members are still valid:\n%s", unused)
	}

	n := s.commands - before
	s.t.Logf("the replacement took %d commands", n)
	if n > maxReplaceCommands {
		s.t.Errorf("the replacement took %d commands, want at most %d", n, maxReplaceCommands)
	}

	s.awaitInSync(copy)
	retry(s.t, func() error {
		_, err := tryDebianHosts("", "run", server, "--", "mailraft", "check")
		return err
	})
}

var installingCommand = regexp.MustCompile(`^mailraft host (init|join|connect|replace)\b`)

// killCommand repeatedly starts a command and kills it, a little later each
// time, until it runs to completion.
func (a *administrator) killCommand(host, command, input string) {
	for tenths := 2; tenths < 600; tenths += tenths/2 + 1 {
		script := fmt.Sprintf("timeout -s KILL %d.%d %s; echo \"exit $?\"", tenths/10, tenths%10, command)
		out := debianHosts(a.t, input, "run", host, "--", "sh", "-c", script)
		if strings.HasSuffix(out, "exit 0\n") {
			return
		}
		if !strings.HasSuffix(out, "exit 137\n") {
			a.t.Fatalf("%s failed after it was killed:\n%s", command, out)
		}

		// systemd finishes any restart that the command had requested. Until
		// then, the preflight checks would find the service stopped.
		const awaitJobs = "while systemctl list-jobs --no-legend | grep -q .; do sleep 0.2; done"
		debianHosts(a.t, "", "run", host, "--", "timeout", "120", "sh", "-c", awaitJobs)
	}
}
