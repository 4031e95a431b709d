//go:build e2e

package hosts

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/lab/internal/page"
)

// mailboxes follows docs/pair/without-postfix.md and checks the test user anna's mail.
type mailboxes struct {
	*administrator
	*page.Page
	inbox []string // subjects of the messages that anna should have
	sent  int

	failingUser string // user whose mailbox is expected to fail replication
}

// siteSettings holds the site's configuration from before mailraft is
// installed, by Dovecot version. It uses system users.
var siteSettings = map[string]string{"2.3": `
mail_location = maildir:~/Maildir
auth_username_format = %Ln
first_valid_uid = 1000
last_valid_uid = 59999
mail_plugins = quota
plugin {
  quota = maildir
  quota_rule = *:storage=1G
}
`, "2.4": `
mail_driver = maildir
mail_path = ~/Maildir
mail_inbox_path =
first_valid_uid = 1000
last_valid_uid = 59999
mail_plugins = quota
quota user {
  storage_size = 1G
}
`}

// newMailboxes starts two Dovecot IMAP servers with the same users, and copies
// the mailraft package to their machines.
func newMailboxes(a *administrator, packageDir, version string) *mailboxes {
	a.t.Helper()
	for _, host := range a.mailboxHosts() {
		a.installPackages(host, "dovecot-imapd")
		debianHosts(a.t, "", "download", host, "dovecot-lmtpd", "dovecot-sieve", "nftables")
		a.writeFile(host, "/etc/apt/apt.conf.d/yes", `APT::Get::Assume-Yes "true";`+"\n")
		a.typeCommand(host, "for user in anna bert; do useradd --create-home $user; echo $user:secret | chpasswd; done")
		a.writeFile(host, "/etc/dovecot/local.conf", siteSettings[version])
		a.typeCommand(host, "systemctl restart dovecot && dovecot --version | grep ^"+version)
	}
	copyPackage(a.t, packageDir, a.mailboxHosts()...)
	return &mailboxes{administrator: a, Page: page.Read(a.t, "pair/without-postfix", "queue/mailbox-servers",
		"pair/failover", "pair/maintenance")}
}

func (m *mailboxes) setUpPair() {
	m.t.Helper()
	m.runBlock("host1", allowMachines(m.Block("--doveadm-port")))
}

// allowMachines adds --allow to the setup commands in block, as the guide says
// to, because the machines' addresses aren't private.
func allowMachines(block string) string {
	return setupCommand.ReplaceAllString(block, "$0 --allow 192.0.2.0/24 ")
}

var setupCommand = regexp.MustCompile(`(?m)^mailraft dovecot setup[^#\n]*`)

// checkPrivileges checks that a mailbox server doesn't run a member, that users
// can't read its secrets, and that its identity can't be used to list messages.
func (m *mailboxes) checkPrivileges() {
	m.t.Helper()
	const asService = " --addr mx1.example.org:8025 --identity /var/lib/mailraft-dovecot"
	for command, want := range map[string]string{
		"systemctl is-active mailraft":                             "inactive",
		"runuser -u anna -- cat /etc/dovecot/mailraft/secret.conf": "Permission denied",
		"runuser -u anna -- ls /var/lib/mailraft-dovecot":          "Permission denied",
		"mailraft message list" + asService:                        "exit status 77",
	} {
		if _, err := tryDebianHosts("", "run", mbx1, "--", "sh", "-c", command); err == nil || !strings.Contains(err.Error(), want) {
			m.t.Errorf("%s: %v, want %q", command, err, want)
		}
	}
}

// followWithHAProxy sets up HAProxy on the first member and reads anna's mail
// through it.
func (m *mailboxes) followWithHAProxy() {
	m.t.Helper()
	m.openHTTPPorts()
	m.writeBlock("host1", m.Block("haproxy.cfg"))
	m.typeCommand("host1", "systemctl reload haproxy")
	m.checkInbox("host1")
}

// openHTTPPorts makes every member's HTTP port reachable by HAProxy.
func (m *mailboxes) openHTTPPorts() {
	m.t.Helper()
	for _, host := range allHosts {
		m.typeCommand(host, `sed -i '/^\[http\]/,/^listen/s/^listen.*/listen = ":8125"/' /etc/mailraft/mailraft.toml && systemctl restart mailraft`)
		m.awaitHealthy()
	}
}

// failOver powers off the first server while the second is still missing some mail.
func (m *mailboxes) failOver() {
	m.t.Helper()
	m.send(4)
	m.checkInbox(mbx1)
	m.deleteOldest(mbx1)
	m.awaitInSync("b")
	m.typeCommand(mbx1, pauseSync)
	synchronized := len(m.inbox)
	m.send(4)
	m.checkInbox(mbx1)
	if subjects, err := readSubjects(mbx2); err != nil || len(subjects) != synchronized {
		m.t.Fatalf("the second server has %q, want %d messages: %v", subjects, synchronized, err)
	}
	debianHosts(m.t, "", "kill", mbx1)
	m.awaitActive("b")
	m.send(2)
	m.checkInbox(mbx2)
	m.deleteOldest(mbx2)
}

// switchBack restarts the first server and makes it active again.
func (m *mailboxes) switchBack() {
	m.t.Helper()
	blocks := m.Section("Switch back to a recovered server")
	debianHosts(m.t, "", "start", mbx1)
	m.awaitInSync("a")
	m.typeCommand(mbx1, "nft list ruleset | grep '12345.*reject'") // the rules have survived the reboot
	m.awaitHealthy()
	m.checkInbox(mbx2)
	m.runBlock("host1", blocks[0]+blocks[1])
	m.awaitActive("a")
	m.send(1)
	m.checkInbox(mbx1)
	// Deleted mail and duplicates are not in the quota.
	n := strings.Count(m.typeCommand(mbx1, "doveadm search -u anna mailbox INBOX"), "\n")
	if out := m.typeCommand(mbx1, "doveadm -f tab quota get -u anna"); !strings.Contains(out, fmt.Sprintf("MESSAGE\t%d\t", n)) {
		m.t.Errorf("the quota does not count the %d messages in the inbox", n)
	}
}

// loseDisk deletes the passive server's mail, state and mailraft configuration,
// then follows the guide to reseed it.
func (m *mailboxes) loseDisk(host, copy string) {
	m.t.Helper()
	m.typeCommand(host, "systemctl stop dovecot mailraft-host && sed -i /mailraft/d /etc/dovecot/dovecot.conf && "+
		"rm -rf /etc/dovecot/mailraft /var/lib/dovecot/* /var/lib/mailraft-dovecot /home/*/Maildir /home/*/mailraft-* && systemctl start dovecot")
	if host == mbx1 {
		// The certificate's name includes the machine's name.
		m.runBlock("host1", strings.ReplaceAll(m.Section("A mailbox server has lost its disk")[0], "@mbx1", "@"+mbx1))
	}
	for line := range strings.Lines(m.Block("--doveadm-port")) {
		if strings.HasPrefix(line, "mailraft ") {
			hostByFlag := map[string]string{"--doveadm-port": mbx2, "--role": "host1", "--peer": mbx1}
			m.runBlock(hostByFlag[strings.Fields(line)[3]], allowMachines(line))
		}
	}
	m.awaitInSync(copy)
	m.awaitHealthy()
	m.checkInbox(host)
}

// update switches away from the first server and back, as for a software update.
func (m *mailboxes) update() {
	m.t.Helper()
	blocks := m.Section("Reboot or update a mailbox server")
	m.runBlock("host1", blocks[0]) // waits until the site is ready
	for i, block := range blocks[1:] {
		m.runBlock("host1", block)
		m.awaitActive([]string{"b", "a"}[i])
		m.send(2)
		m.awaitInSync([]string{"a", "b"}[i])
		m.checkInbox("host1")
	}
	if out := m.typeCommand("host1", strings.TrimSpace(m.Block("active?after=3"))); !strings.Contains(out, `"copy":"a"`) {
		m.t.Errorf("the active copy: %s", out)
	}
}

// useOwnReplication runs the commands for sites that don't use the replication service.
func (m *mailboxes) useOwnReplication() {
	m.t.Helper()
	m.typeCommand(mbx1, "systemctl disable --now mailraft-host")
	for _, block := range m.Section("Use your own replication") {
		m.runBlock("host1", block)
	}
	m.checkInbox("host1")
}

// send sends anna n messages through mailraft, all with the same Message-ID.
func (m *mailboxes) send(n int) {
	m.t.Helper()
	for range n {
		m.sent++
		subject := fmt.Sprintf("number-%02d", m.sent)
		m.typeCommand("client", "swaks --silent 2 --server 192.0.2.12 --from you@example.net --to anna@example.org "+
			"--header 'Message-Id: <same@example.net>' --header 'Subject: "+subject+"'")
		m.inbox = append(m.inbox, subject)
	}
}

// runIMAP runs an IMAP command in anna's inbox.
func runIMAP(host, command string) (string, error) {
	return tryDebianHosts("", "run", "client", "--", "curl", "-ksS", "--user", "anna:secret", "imaps://"+host+"/INBOX", "-X", command)
}

func (m *mailboxes) deleteOldest(host string) {
	m.t.Helper()
	found, err := runIMAP(host, "SEARCH SUBJECT "+m.inbox[0])
	for _, command := range []string{"STORE " + strings.TrimSpace(strings.TrimPrefix(found, "* SEARCH")) + ` +FLAGS \Deleted`, "EXPUNGE"} {
		if err == nil {
			_, err = runIMAP(host, command)
		}
	}
	if err != nil {
		m.t.Fatal(err)
	}
	m.inbox = m.inbox[1:]
}

// readSubjects returns the sorted subjects of the messages in anna's inbox that
// came from send.
func readSubjects(host string) (subjects []string, err error) {
	out, err := runIMAP(host, "FETCH 1:* ENVELOPE")
	for text := range strings.SplitSeq(out, `"`) {
		if strings.HasPrefix(text, "number-") {
			subjects = append(subjects, text)
		}
	}
	slices.Sort(subjects)
	return subjects, err
}

// awaitMail waits until a user has n messages on a server.
func (m *mailboxes) awaitMail(host, user string, n int) {
	m.t.Helper()
	retry(m.t, func() error {
		out, err := tryDebianHosts("", "run", host, "--", "doveadm", "search", "-u", user, "all")
		if got := strings.Count(out, "\n"); err != nil || got != n {
			return fmt.Errorf("%s has %d messages on %s, want %d: %w", user, got, host, n, err)
		}
		return nil
	})
}

// awaitDatabase waits until DB1 meets a condition.
func (m *mailboxes) awaitDatabase(what string, isMet func(api.Database) bool) {
	m.t.Helper()
	retry(m.t, func() error {
		var answer struct{ Item api.Database }
		out, err := tryDebianHosts("", "run", "host3", "--", "mailraft", "database", "show", "DB1", "-o", "json")
		if err == nil {
			err = json.Unmarshal([]byte(out), &answer)
		}
		if err != nil || !isMet(answer.Item) {
			time.Sleep(time.Second) // leave the CPU to the service
			return fmt.Errorf("still waiting until %s (error: %v)\n%s", what, err, out)
		}
		return nil
	})
}

func (m *mailboxes) awaitActive(name string) {
	m.t.Helper()
	m.awaitDatabase("copy "+name+" is active", func(db api.Database) bool { return db.Active == name })
}

// awaitInSync waits until the replication service reports that the named
// passive copy has everything that the active copy has now.
func (m *mailboxes) awaitInSync(name string) {
	m.t.Helper()
	now := mail.At(time.Now())
	m.awaitDatabase("copy "+name+" is complete", func(db api.Database) bool {
		return slices.ContainsFunc(db.Copies, func(c api.DatabaseCopy) bool {
			return c.Name == name && c.DataThrough > now && (!c.Replication.HasLaggingMailboxes() || m.hasOnlyKnownFailure(c))
		})
	})
}

func (m *mailboxes) hasOnlyKnownFailure(c api.DatabaseCopy) bool {
	x := c.Replication.Exceptions
	return x.Count == 1 && len(x.Named) == 1 && x.Named[0].Mailbox == m.failingUser && !c.Replication.Unseeded
}

// awaitDelivery waits until all of anna's mail is delivered and no resubmit
// requests are open.
func (m *mailboxes) awaitDelivery() {
	m.t.Helper()
	retry(m.t, func() error {
		out, err := tryDebianHosts("", "run", "host2", "--", "sh", "-c", "mailraft resubmit list && mailraft message list --recipient anna@example.org")
		if err != nil || !strings.HasPrefix(out, "0 open requests") || !strings.Contains(out, "\n0 messages") {
			return fmt.Errorf("anna's mail hasn't been delivered yet: %w\n%s", err, out)
		}
		return nil
	})
}

// checkInbox waits for all deliveries and resubmissions, then checks over IMAP
// that anna has each message exactly once and that deleted messages haven't
// reappeared.
func (m *mailboxes) checkInbox(host string) {
	m.t.Helper()
	m.awaitDelivery()
	retry(m.t, func() error {
		if subjects, err := readSubjects(host); err != nil || !slices.Equal(subjects, m.inbox) {
			return fmt.Errorf("anna has %q on %s, want %q: %w", subjects, host, m.inbox, err)
		}
		return nil
	})
}

// These commands pause and resume replication while the rest of mailraft-host
// keeps running.
const (
	findSync   = `$(grep -l 'peer-[c]opy' /proc/[0-9]*/cmdline | cut -d/ -f3)`
	pauseSync  = "kill -STOP " + findSync
	resumeSync = "kill -CONT " + findSync
)
