//go:build e2e

package hosts

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/lab/internal/page"
)

// These tests follow docs/pair/debian-13.md while mail arrives and users
// work. They differ in what happens to the old server.
func TestMoveAndUpgrade(t *testing.T) { moveToDebian13(t, (*movingSite).upgradeOldServer) }
func TestMoveAndLeave(t *testing.T)   { moveToDebian13(t, func(*movingSite) {}) }

const oldHost, newHost = "host1", "host2"

// movingSite has one Debian 12 server and one Debian 13 server.
type movingSite struct {
	*endurance
	guide  *page.Page
	cached []string // message files that mbsync fetched before mailraft was installed
	posts  int      // number of messages in the public folder
	filed  int      // number of messages sent to Carl, whose Sieve rule files them
}

func moveToDebian13(t *testing.T, giveUpDebian12 func(*movingSite)) {
	t.Setenv("DEBIAN_RELEASE", "bookworm")
	packages := runOnHosts(t, 3, "this")
	if packages == "" {
		return
	}

	m := newMovingSite(t, packages+"/this")
	m.buildServers()
	m.storeOldMail()
	stopWork := runInBackground(t, m.users.work)
	defer stopWork()

	m.checkPitfalls()
	m.addMailraft()
	m.expectMatchingFiles()
	m.copyOtherMail()
	m.compareBehaviour()
	m.runCronJob("host1", "host2")
	m.follow("host compare --try")
	m.awaitHealthy()
	for range 3 { // to the new server, back, and there again
		m.moveUsers()
	}
	m.recoverIntoFullMailbox()
	giveUpDebian12(m)
	m.removeMailraft()

	stopWork()
	m.auditNewServer()
}

func newMovingSite(t *testing.T, packages string) *movingSite {
	m := &movingSite{endurance: &endurance{site: newSite(t), users: newUsers(t), packages: packages}}
	m.guide = page.Read(t, "pair/debian-13").Replace("mbx2", newHost)
	m.users.all = m.users.all[usersWithClients-1:][:3] // the first of these runs mail clients
	m.users.messageEvery, m.users.changeEvery = 4*time.Second, 12*time.Second
	return m
}

// follow runs one of the guide's code blocks on the old server.
func (m *movingSite) follow(with string) string {
	m.t.Helper()
	return m.typeCommand(oldHost, "set -e; export DEBIAN_FRONTEND=noninteractive\n"+m.guide.Block(with))
}

// withdraw and publish simulate DNS changes. Senders and users can only reach a
// published server.
func (m *movingSite) withdraw(host string) {
	m.runScript("client", "ip route add unreachable "+addressOf(host))
}
func (m *movingSite) publish(host string) {
	m.runScript("client", "ip route delete unreachable "+addressOf(host))
}

func (m *movingSite) buildServers() {
	m.withdraw(newHost)
	m.installDebian13(newHost)
	m.build()

	script, err := os.ReadFile("testdata/old-site.sh")
	if err != nil {
		m.t.Fatal(err)
	}
	for _, host := range m.mailboxHosts() {
		debianHosts(m.t, string(script), "run", host, "--", "sh")
		m.addUsers(host)
		m.users.trust(m.runScript(host, "cat /etc/dovecot/private/dovecot.pem") + "\n")
	}

	m.installPackages(oldHost, "rsync", "openssh-client")
	m.installPackages(newHost, "rsync", "openssh-server")
	key := m.runScript(oldHost, "mkdir -p .ssh && ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519 && cat .ssh/id_ed25519.pub")
	m.writeFile(newHost, "/root/.ssh/authorized_keys", key+"\n")
	m.typeCommand(oldHost, "ssh-keyscan host2 >.ssh/known_hosts")
	m.copyPostfixSettings()
}

func (s *site) installDebian13(host string) {
	s.t.Setenv("DEBIAN_RELEASE", "trixie")
	debianHosts(s.t, "", "wipe", host)
	debianHosts(s.t, "", "start", host)
}

// copyPostfixSettings copies the old server's Postfix configuration to the new
// one, because the two releases install different defaults.
func (s *site) copyPostfixSettings() {
	for _, path := range []string{"/etc/postfix/main.cf", "/etc/postfix/master.cf"} {
		s.writeFile(newHost, path, strings.ReplaceAll(s.runScript(oldHost, "cat "+path), oldHost, newHost)+"\n")
	}
	s.typeCommand(newHost, "systemctl restart postfix")
}

// storeOldMail populates the old server's mailboxes and mbsync's cache.
func (m *movingSite) storeOldMail() {
	m.typeCommand(oldHost, `set -e
		for user in former unlisted; do echo 'Subject: old' | doveadm save -u $user@example.org; done
		echo 'require ["fileinto", "mailbox"]; fileinto :create "Filed";' | doveadm sieve put -u carl@example.org -a rules
		doveadm mailbox create -u anna@example.org Public/News`)
	m.changeUsers("insert into disabled values ('former@example.org')")
	m.post(oldHost)

	const oldLetters = 10
	reader := m.users.all[0]
	m.users.createFolders()
	for range oldLetters {
		m.users.send(reader)
	}
	m.awaitCount(oldHost, reader.address, "INBOX", oldLetters)
	for _, l := range m.users.messages {
		l.isReserved = true
	}

	retry(m.t, func() error { return m.users.runClients(reader) })
	if m.cached = m.listCached(); len(m.cached) != oldLetters {
		m.t.Fatalf("mbsync fetched %q, want %d messages", m.cached, oldLetters)
	}
}

// listCached returns the filenames in mbsync's inbox. Fetching a message again
// would give it a new name. Flags are stripped, because POP3 marks messages as
// seen.
func (m *movingSite) listCached() (names []string) {
	paths, _ := filepath.Glob(m.users.all[0].cacheDir + "/imap/INBOX/*/*") // the pattern is valid
	for _, path := range paths {
		name, _, _ := strings.Cut(filepath.Base(path), ":")
		names = append(names, name)
	}
	return names
}

func (m *movingSite) changeUsers(statement string) {
	for _, host := range m.mailboxHosts() {
		debianHosts(m.t, "", "run", host, "--", "sqlite3", "-cmd", ".timeout 10000", "/etc/mail.db", statement)
	}
}

func (m *movingSite) post(host string) {
	m.posts++
	m.typeCommand(host, fmt.Sprintf("echo 'Subject: post %d' | doveadm save -u anna@example.org -m Public/News", m.posts))
}

func (m *movingSite) awaitCount(host, user, folder string, want int) {
	m.t.Helper()
	retry(m.t, func() error {
		out, err := tryDebianHosts("", "run", host, "--", "doveadm", "search", "-u", user, "mailbox", folder)
		if got := strings.Count(out, "\n"); err == nil && got != want {
			return fmt.Errorf("%s has %d messages in %s on %s, want %d", user, got, folder, host, want)
		}
		return err
	})
}

const closePort2000 = "service managesieve-login {\ninet_listener sieve_deprecated {\nport = 0\n}\n}"

// checkPitfalls checks that each of the guide's diagnostic commands detects its
// problem, and prints nothing once that's fixed.
func (m *movingSite) checkPitfalls() {
	set := func(lines string) string { return "echo '" + lines + "' >>local.conf" }
	const learnInJunk = `sed -i -e '1i mailbox Junk {' -e '1a cause = copy' -e '$a }' conf.d/99-learn.conf`

	for _, trap := range []struct{ command, finding, remedy string }{
		{command: "auth test", finding: "bert@example.org", remedy: set("auth_allow_weak_schemes = yes")},
		{command: "mailbox path", finding: "Maildir/.INBOX", remedy: set("mail_inbox_path = .")},
		{command: "sieve list", finding: "/rules", remedy: set("sieve_script personal {\npath = ~/rules\nactive_path = ~/active.sieve\n}")},
		{command: "ss -H", finding: "2000", remedy: set(closePort2000)},
		{command: "auth_username_format", finding: "username", remedy: "sed -i /auth_username_format/d conf.d/20-lmtp.conf"},
		{command: "imapsieve", finding: "learn.sieve", remedy: learnInJunk},
		{command: "runuser", finding: "99-ispmail-sql.conf",
			remedy: strings.TrimSpace(page.Read(m.t, "pair/installers").Block("!include_try"))},
	} {
		command := m.guide.Block(trap.command) + "true"
		if !strings.Contains(m.typeCommand(oldHost, command), trap.finding) {
			m.t.Fatalf("the command did not detect %s", trap.finding)
		}

		m.typeCommand(newHost, "cd /etc/dovecot && "+trap.remedy)
		m.typeCommand(newHost, "systemctl reset-failed dovecot && systemctl restart dovecot") // systemd limits quick restarts
		if m.typeCommand(oldHost, command) != "" {
			m.t.Fatal("the command still prints something after the fix")
		}
	}
}

func (m *movingSite) addMailraft() {
	copyPackage(m.t, m.packages, allHosts...)
	install := m.Section("Install")
	m.runBlock(oldHost, install[0])
	m.runBlock(oldHost, strings.Replace(install[1], "#", "--confirm public #", 1))
	m.runBlock(oldHost, install[2])
	m.token = m.lastToken
	m.runBlock(oldHost, install[3])
	m.users.duringRestart(func() { m.runBlock(oldHost, install[4]) })
	m.publish(newHost)

	if !strings.Contains(m.follow("host compare"), "different versions") {
		m.t.Error("the comparison doesn't mention the different Dovecot versions")
	}
}

func (m *movingSite) copyOtherMail() {
	m.expectOtherMail("former@example.org", "public", "unlisted@example.org")
	m.changeUsers("delete from unlisted")
	m.follow("rsync -aR")
	m.follow("doveadm sync")
	m.expectOtherMail("former@example.org", "public")
}

// expectOtherMail checks which directories in /var/vmail the guide's command finds.
func (m *movingSite) expectOtherMail(want ...string) {
	var found []string
	for line := range strings.Lines(m.follow("find /var/vmail")) {
		name, _, _ := strings.Cut(strings.TrimPrefix(line, "/var/vmail/"), "/")
		found = append(found, name)
	}

	slices.Sort(found)
	if found = slices.Compact(found); !slices.Equal(found, want) {
		m.t.Errorf("the guide's command found %q, want %q", found, want)
	}
}

// moveUsers activates the passive server and checks what users see there.
func (m *movingSite) moveUsers() {
	m.settle()
	m.post(servers[m.active].host)

	command := []string{"--away-from", "--back-to"}[m.active]
	if move := m.failOver(command, func() { m.follow(command) }); move.Missing > 0 {
		m.t.Errorf("users lost %d changes", move.Missing)
	}
	m.follow("doveadm sync")
	m.checkOldFeatures(servers[m.active].host)
}

// checkOldFeatures tests the Sieve rule, the weak password scheme, the
// previously unlisted account and the public folder on the active server.
func (m *movingSite) checkOldFeatures(host string) {
	m.filed++
	m.typeCommand("client", "swaks --silent 2 --server "+host+" --from you@example.net --to carl@example.org")
	m.awaitCount(host, "carl@example.org", "Filed", m.filed)

	m.typeCommand("client", "curl -ksS --user bert@example.org:secret imaps://"+host+"/")
	m.awaitCount(host, "unlisted@example.org", "INBOX", 1)
	m.awaitCount(host, "bert@example.org", "Public/News", m.posts)
}

// recoverIntoFullMailbox checks that the old server's service can override the
// quota on the new server, where the setting has a different name.
func (m *movingSite) recoverIntoFullMailbox() {
	const user = "full@example.org"
	const save = "(echo Subject: $RANDOM; echo; seq 150) | doveadm -o quota_ignore=yes save -u " + user // more than half of the quota
	m.typeCommand(newHost, save)
	m.awaitInSync("a")

	m.typeCommand(newHost, "rm $(grep -rl ^Subject /var/vmail/"+user+"/Maildir/{cur,new})")
	m.awaitCount(newHost, user, "INBOX", 0) // in an idle mailbox, Dovecot would notice the loss only in the hourly check
	m.await("the message is quarantined", oldHost, "mailraft dovecot quarantine | grep ^"+user)
	m.typeCommand(newHost, save)
	m.typeCommand(oldHost, "mailraft dovecot recover "+user)
	m.awaitCount(newHost, user, "INBOX", 2)
}

func (m *movingSite) upgradeOldServer() {
	m.typeCommand(oldHost, "sed -i s/bookworm/trixie/ /etc/apt/sources.list")
	m.writeFile(oldHost, "/etc/apt/apt.conf.d/keep", `DPkg::Options { "--force-confold"; };`+"\n")
	debianHosts(m.t, "", "download", oldHost)

	m.withdraw(oldHost)
	m.follow("apt full-upgrade")
	m.follow("systemctl unmask")
	debianHosts(m.t, "", "stop", oldHost)
	debianHosts(m.t, "", "start", oldHost)

	m.await("the status names the cause", oldHost, "mailraft status | grep 'still for Dovecot 2.3'")
	if out := m.typeCommand(oldHost, "! mailraft status"); strings.Contains(out, "host reconfigure") {
		m.t.Error("the status suggests a second command")
	}
	m.follow("mailraft host connect")
	m.follow("postconf")
	m.follow("resume-activation")
	m.awaitHealthy()
	m.publish(oldHost)

	m.moveUsers()
	m.follow("host compare")
	m.expectMatchingFiles()
	m.typeCommand(oldHost, "! find /var/vmail -name '*.mailraft-*' | grep .") // no mailbox was reseeded
	m.moveUsers()
}

func (m *movingSite) removeMailraft() {
	m.withdraw(oldHost)
	m.transferQueue()
	if out := m.typeCommand(oldHost, "! mailraft host disconnect"); !strings.Contains(out, "former@example.org") {
		m.t.Error("the error doesn't mention the disabled account")
	}
	m.follow("copy remove")
	var out string
	m.users.duringRestart(func() { out = m.follow("host disconnect") })
	_, deleteFolder, _ := strings.Cut(out, "To remove the deleted-mail folders: ")
	deleteFolder, _, _ = strings.Cut(deleteFolder, "\n")

	for _, host := range allHosts {
		m.runBlock(host, m.Section("Go back to one server")[1])
	}
	m.typeCommand(newHost, "doveadm mailbox list -A | grep Expunged")
	m.typeCommand(newHost, deleteFolder+"; ! doveadm mailbox list -A | grep Expunged")
	m.typeCommand(newHost, "! find /var/vmail -name '*DOVECOT-TRASHED' | grep .")
}

// transferQueue queues one held and one deferred message on the old server, and
// transfers them. The new server must deliver each exactly once.
func (m *movingSite) transferQueue() {
	const user = "dora@example.com"
	const send = "echo | sendmail " + user + " && timeout 60 sh -c 'until postqueue -j | grep deferred.*" + user + "; do sleep 1; done'"
	transport := m.runScript(oldHost, "postconf virtual_transport")
	m.typeCommand(oldHost, "postconf -e virtual_transport=retry:down && postfix reload")
	m.typeCommand(oldHost, send+" && postsuper -h ALL && "+send)

	if out := m.typeCommand(oldHost, "! mailraft host disconnect"); !strings.Contains(out, "Transfer the Postfix queue") {
		m.t.Error("the error doesn't say how to transfer the queue")
	}
	m.runBlock(oldHost, strings.NewReplacer("mbx1", "mbx2", "mbx2", "mbx1").Replace(m.Section("Transfer the Postfix queue")[0]))
	m.typeCommand(oldHost, "! postqueue -j | grep "+user+" && postconf -e '"+transport+"'")

	m.awaitCount(newHost, user, "INBOX", 1)
	m.typeCommand(newHost, "postqueue -j | grep hold.*"+user+" && postsuper -H ALL && postqueue -f")
	m.awaitCount(newHost, user, "INBOX", 2)
}

func (m *movingSite) auditNewServer() {
	m.await("Postfix has no mail", newHost, `postqueue -f && test -z "$(postqueue -j)"`)
	m.users.auditEverything()
	if n := m.users.countDuplicates(); n > 2 {
		m.t.Errorf("%d messages arrived twice, want at most one each for connecting and disconnecting", n)
	}
	m.checkOldFeatures(newHost)
	m.changeUsers("delete from disabled")
	m.awaitCount(newHost, "former@example.org", "INBOX", 1)

	cached := m.listCached()
	for _, name := range m.cached {
		if !slices.Contains(cached, name) {
			m.t.Errorf("mbsync fetched the old message %s again", name)
		}
	}

	accepted, changes := m.users.count()
	m.t.Logf("the audit covered %d accepted messages and %d changes", accepted, changes)
}
