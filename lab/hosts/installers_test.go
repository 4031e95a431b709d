//go:build e2e

package hosts

import (
	"errors"
	"fmt"
	"net"
	"net/smtp"
	"net/textproto"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/emersion/go-imap/v2"

	"mailraft/admin/api"
	"mailraft/lab/internal/mailuser"
	"mailraft/lab/internal/page"
)

// An installer describes one of the setups in docs/pair/installers.md. Its
// configuration is in testdata/installers.
type installer struct {
	name     string
	packages []string
	failures []string // substrings of the failures that "host init" must report
	changes  []string // manual changes to make on each server before installing

	hasFilter      bool // has a content filter, which needs another manual change after installing
	trainsFilter   bool // moving mail into or out of Junk trains the spam filter
	hasSystemUsers bool // system users have no quota or spam rule

	// tryFeature tests whatever is specific to this setup. It runs after the
	// installation and again after the failover.
	tryFeature func(s *installedSite, active string)
}

func listInstallers(guide *page.Page) []installer {
	const settings = " >>/etc/dovecot/local.conf && systemctl restart dovecot"
	rule, allow := strings.TrimSpace(guide.Block("ip saddr")), strings.TrimSpace(guide.Block("ufw allow"))

	return []installer{
		{name: "ISPmail", packages: []string{"dovecot-fts-xapian"}, trainsFilter: true},
		{name: "ISPConfig", tryFeature: (*installedSite).updatePanel},
		{name: "Modoboa", tryFeature: (*installedSite).checkLoginScript},
		{
			name: "iRedMail", failures: []string{"lda_mailbox_autocreate", "lda_mailbox_autosubscribe"},
			tryFeature: func(s *installedSite, active string) { s.addDomain(active); s.sendToList(active) },
			changes: []string{
				"sed -i '/iif lo accept/a " + rule + "' /etc/nftables.conf && systemctl reload nftables",
				`sed -i '/^protocol lmtp/a lda_mailbox_autocreate = yes\nlda_mailbox_autosubscribe = yes' /etc/dovecot/local.conf` +
					" && systemctl restart dovecot",
			},
		},
		{
			name: "Mail-in-a-Box", packages: []string{"spampd", "ufw", "dovecot-antispam"},
			hasFilter: true, trainsFilter: true, tryFeature: (*installedSite).hijackFilterPort,
			changes:  []string{"for n in 11 12 13; do " + strings.Replace(allow, ".11", ".$n", 1) + "; done", guide.Block("chown -R root")},
			failures: []string{"another account can modify /etc/dovecot"},
		},
		{
			name: "Debian", hasSystemUsers: true, failures: []string{"mbox", "auth_username_format", "first_valid_uid", "mailbox_command"},
			tryFeature: (*installedSite).keepOriginalTo,
			changes: []string{
				`printf 'namespace inbox {\nseparator = /\n}\n'` + settings +
					" && for u in anna bert; do doveadm backup -u $u maildir:~/Maildir; done && echo 'mail_location = maildir:~/Maildir'" + settings,
				"echo 'auth_username_format = %Ln'" + settings,
				`printf 'first_valid_uid = 1000\nlast_valid_uid = 59999\n'` + settings,
				"postconf -e mailbox_command=/usr/lib/dovecot/dovecot-lda && postfix reload",
			},
		},
	}
}

// TestInstallers adds mailraft to each setup in docs/pair/installers.md,
// takes the first server down for a while, repairs Anna's mailbox, and then
// uninstalls. Throughout, Anna must have each message exactly once, in the right
// folder.
func TestInstallers(t *testing.T) {
	packages := runOnHosts(t, 3, "this")
	if packages == "" {
		return
	}
	newSite(t).saveEmptyServers(packages + "/this")

	guide := page.Read(t, "pair/installers")
	for _, i := range listInstallers(guide) {
		t.Run(i.name, func(t *testing.T) {
			s := &installedSite{site: newSite(t), installer: i, guide: guide}
			s.buildFromSavedServers()
			s.passPreflight()
			s.install()
			s.expectMatchingFiles()
			s.loseFirstServer()
			s.expectMatchingFiles()
			s.reseedPassiveMailbox()
			s.recoverActiveMailbox()
			s.uninstall()
		})
	}
}

// saveEmptyServers installs the packages that all setups share and snapshots the disks.
func (s *site) saveEmptyServers(packageDir string) {
	s.writeNames()
	copyPackage(s.t, packageDir, allHosts...)
	for _, host := range s.mailboxHosts() {
		s.installPackages(host, "postfix", "postfix-sqlite", "sqlite3", "haproxy", "nftables",
			"dovecot-imapd", "dovecot-pop3d", "dovecot-lmtpd", "dovecot-managesieved", "dovecot-sqlite")
	}
	for _, host := range allHosts {
		s.writeFile(host, "/etc/apt/apt.conf.d/yes", `APT::Get::Assume-Yes "true";`+"\n")
		s.typeCommand(host, "apt-get -q install ./mailraft_*.deb")
		debianHosts(s.t, "", "save", host)
	}
}

// keepOriginalTo checks that the X-Original-To header from Postfix's local
// delivery agent is still added, even after rerunning "host connect" when that
// agent is no longer in use.
func (s *installedSite) keepOriginalTo(active string) {
	s.typeCommand(active, forceConnect+" && postconf -M mailraft/unix | grep flags=O")
	s.awaitHealthy()
	s.typeOnServers("truncate -s 0 " + errorLog) // the command has restarted Dovecot
	s.typeCommand(active, "doveadm search -u anna header X-Mailraft-Id '' header X-Original-To anna | grep .")
}

var passiveFor = map[string]string{"host1": "host2", "host2": "host1"}

// installedSite is a site configured the way an installer would leave it.
type installedSite struct {
	*site
	installer
	guide    *page.Page
	settings string   // as they were before the installation
	mail     []string // messages that Anna should have, as "FOLDER SUBJECT"
}

func (s *installedSite) buildFromSavedServers() {
	common, err := os.ReadFile("testdata/installers/common.sh")
	own, failure := os.ReadFile("testdata/installers/" + s.name + ".sh")
	if err := errors.Join(err, failure); err != nil {
		s.t.Fatal(err)
	}

	for _, host := range allHosts {
		debianHosts(s.t, "", "restore", host)
		debianHosts(s.t, "", "start", host)
	}
	for _, host := range s.mailboxHosts() {
		if s.packages != nil {
			s.installPackages(host, s.packages...)
		}
		s.writeFile(host, "/root/site.sh", string(common)+string(own))
		s.typeCommand(host, "sh site.sh && systemctl restart dovecot postfix")
	}
	s.use("host1", "before")
}

// passPreflight makes the manual changes, and checks that the guide gives the
// right number of them.
func (s *installedSite) passPreflight() {
	if len(s.failures) > 0 {
		out := s.typeCommand("host1", "! "+s.Block("mailraft host init"))
		for _, failure := range append(s.failures, fmt.Sprintf("%d preflight check", len(s.failures))) {
			if !strings.Contains(out, failure) {
				s.t.Errorf("the first command's output is missing %q", failure)
			}
		}
	}

	for _, change := range s.changes {
		s.typeOnServers(change)
	}
	count := len(s.changes)
	if s.hasFilter {
		count++
	}
	if row := s.guide.Line("| " + s.name); strings.Split(row, "|")[2] != fmt.Sprintf(" %d ", count) {
		s.t.Errorf("the site needs %d manual changes, but the guide gives a different number", count)
	}
}

func (s *installedSite) install() {
	s.settings = s.readMailSettings()
	if s.hasFilter {
		s.afterConnect = func() {
			s.send("host1", "anna@example.org", "waiting", "INBOX")
			s.typeOnServers(s.guide.Block("DESTPORT"))
		}
	}
	s.followInstallGuide()
	s.typeOnServers("truncate -s 0 " + errorLog) // the installation has restarted Dovecot

	s.use("host2", "passive")
	s.expectQuotaUsage("host1")
	if s.tryFeature != nil {
		s.tryFeature(s, "host1")
	}
}

// loseFirstServer powers off the first server just after a delivery, so the
// members resubmit the last few minutes of mail.
func (s *installedSite) loseFirstServer() {
	s.awaitInSync("b")
	s.receive("host1", "last")
	s.expectNoErrors()

	debianHosts(s.t, "", "kill", "host1")
	s.awaitActive("b")
	s.awaitLogin("host2")
	s.typeCommand("host2", "truncate -s 0 "+errorLog) // the power failure may have interrupted a sync
	s.awaitDelivery()
	s.use("host2", "cut")

	debianHosts(s.t, "", "start", "host1")
	s.awaitInSync("a")
	s.awaitHealthy()
	if s.tryFeature != nil {
		s.tryFeature(s, "host2")
	}
	s.expectMail("host1")
	s.expectNoErrors()
}

func (s *installedSite) uninstall() {
	if !s.hasSystemUsers { // disconnecting fails while an account is disabled
		s.typeOnServers(`sqlite3 -cmd ".timeout 60000" /etc/mail.db "update users set is_active = 1"`)
		s.awaitDatabase("the enabled account is copied", func(db api.Database) bool {
			return db.LookupCopy("a").Replication.Exceptions == nil
		})
	}

	if s.hasFilter {
		s.typeCommand("host2", "mailraft host disconnect --confirm host2 2>&1 | grep 'first point the filter'")
		s.typeOnServers(strings.Replace(s.guide.Block("DESTPORT"), "2525", "10026", 1))
	}
	s.goBackTo("host2")

	if now := s.readMailSettings(); now != s.settings {
		s.t.Errorf("the settings are\n%s\nbut were\n%s", now, s.settings)
	}
	s.use("host2", "back")
}

// updatePanel has the control panel regenerate its configuration. Mail that
// arrives afterwards must stay queued until "host connect" is rerun. It uses
// the passive server, because the active one would fail over.
func (s *installedSite) updatePanel(active string) {
	host := passiveFor[active]
	s.expectNoErrors()
	s.typeCommand(host, "sh update")
	s.typeCommand(host, "echo Subject: update-of-"+host+" | sendmail anna@example.org") // port 25 defers mail, because it queries Dovecot
	s.mail = append(s.mail, "INBOX update-of-"+host)
	s.typeCommand(host, "mailraft host connect")

	s.typeCommand(host, "postqueue -f")
	s.expectMail(host)
	s.awaitHealthy()
	s.typeOnServers("truncate -s 0 " + errorLog) // one Dovecot could not start, and the other one has missed it
}

func (s *installedSite) checkLoginScript(host string) {
	s.typeCommand(host, "truncate -s 0 /var/log/logins")
	s.awaitLogin(host)
	if out := s.typeCommand(host, "sort -u /var/log/logins"); out != "anna@example.org panel panel\n" {
		s.t.Errorf("the control panel's script recorded %q", out)
	}
}

// hijackFilterPort has a compromised webmail listen on the stopped filter's
// port while the administrator regenerates the firewall rules.
func (s *installedSite) hijackFilterPort(host string) {
	out := s.runScript(host, `
		systemctl stop spampd
		coproc `+asWebmail+`perl -MIO::Socket -e '$| = 1; $s = IO::Socket::INET->new(LocalAddr => "127.0.0.1:10025", Listen => 5,
			ReuseAddr => 1) or die; print "ready\n"; <STDIN>'
		read ready <&${COPROC[0]} && mailraft host firewall && `+asWebmail+scanPorts("127.0.0.1")+`
		echo >&${COPROC[1]}; wait; systemctl start spampd
		timeout 120 sh -c 'until ss -ltnH sport = :10025 | grep -q .; do sleep 1; done'`) // Postfix would defer mail for minutes

	if !strings.Contains(out, "--confirm filter-www-data") {
		s.t.Errorf("the command doesn't name the user that holds the filter's port:\n%s", out)
	}
	if strings.Contains(out, "127.0.0.1:2525") {
		s.t.Error("www-data can reach the member")
	}
}

// addDomain adds a domain the way the control panel does. Mail for it arrives
// at the passive server and must reach the active one through mailraft.
func (s *installedSite) addDomain(active string) {
	passive := passiveFor[active]
	address := "dora@" + active + ".example"
	rows := fmt.Sprintf("insert into domains (name) values ('%s.example'); insert into users (name) values ('%s')", active, address)
	s.typeOnServers(`sqlite3 -cmd ".timeout 60000" /etc/mail.db "` + rows + `"`)

	if err := sendText(passive, address, "Subject: new\r\n\r\n"); err != nil {
		s.t.Fatal(err)
	}
	retry(s.t, func() error {
		_, err := tryDebianHosts("", "run", active, "--", "sh", "-c", "doveadm search -u "+address+" header X-Mailraft-Id activation | grep .")
		return err
	})

	s.send(passive, "anna+Shop@example.org", "detail-for-"+active, "Shop")
	s.expectMail(active)
}

// sendToList sends a 1 MB message to 120 new users and two of Anna's folders.
// The members must store it only once, and each user's copy must have a single
// Delivered-To header with that user's address.
func (s *installedSite) sendToList(active string) {
	const users = 120
	subject := "list-for-" + active
	s.typeOnServers(fmt.Sprintf(`seq -f "insert into users (name) values ('%s-%%g@example.org');" %d | `+
		`sqlite3 -cmd ".timeout 60000" /etc/mail.db`, active, users))

	// Rerunning the command restores the limit, and keeps the administrator's
	// setting.
	s.typeCommand(active, "mailraft directory next-hop set lmtp://192.0.2.11:924 --messages-max 50 --recipients-max 0")
	s.typeCommand(passiveFor[active], "mailraft host connect")
	s.typeCommand(active, "mailraft directory next-hop list lmtp://192.0.2.11:924 | grep 'recipients-max=1 messages-max=50'")
	s.awaitHealthy()
	s.typeOnServers("truncate -s 0 " + errorLog) // the command has restarted Dovecot

	s.typeCommand(active, fmt.Sprintf(`{ printf 'Subject: %s\n\n'; seq 150000; } | `+
		"sendmail $(seq -f %s-%%g@example.org %d) anna@example.org anna+Shop@example.org", subject, active, users))
	s.mail = append(s.mail, "INBOX "+subject, "Shop "+subject)
	s.expectMail(active)
	s.awaitDelivery()

	if ids := strings.Fields(s.typeCommand(active, "mailraft message list --state all -o id --subject "+subject)); len(ids) != 1 {
		s.t.Errorf("the members stored the message %d times, want 1", len(ids))
	}
	fields := s.typeCommand(active, "doveadm -f tab fetch -u '"+active+"-*' hdr.delivered-to subject "+subject)
	for n := 1; n <= users; n++ {
		user := fmt.Sprintf("%s-%d@example.org", active, n)
		if count := strings.Count(fields, user+"\t"+user+"\n"); count != 1 {
			s.t.Fatalf("%s has the message with their own Delivered-To %d times, want 1:\n%s", user, count, fields)
		}
	}
}

// use simulates an ordinary day for Anna and her senders. The messages are
// marked with tag.
func (s *installedSite) use(host, tag string) {
	s.t.Helper()
	var refusal *textproto.Error
	if err := sendText(host, "nobody-here@example.org", "\r\n"); !errors.As(err, &refusal) || refusal.Code != 550 {
		s.t.Errorf("mail to an unknown user on %s: got %v, want 550", host, err)
	}

	s.send(host, "anna@example.org", tag+"-deleted", "INBOX")
	s.send(host, "anna@example.org", tag+"-moved", "INBOX")
	s.receive(host, tag)
	s.tidyInbox(host, tag)
	s.expectMail(host)

	if s.hasSystemUsers {
		return
	}
	s.sortJunk(host, tag)
	if err := sendText(host, "full@example.org", "Subject: "+tag+"-bounced\r\n\r\n"+strings.Repeat("too much text\r\n", 200)); err != nil {
		s.t.Fatal(err)
	}
	retry(s.t, func() error {
		_, err := tryDebianHosts("", "run", host, "--", "grep", tag+"-bounced", "/var/tmp/outside")
		return err
	})
}

// receive sends one legitimate message and one spam message, and waits for
// both. Mail-in-a-Box flags the spam with its own filter.
func (s *installedSite) receive(host, tag string) {
	s.t.Helper()
	s.send(host, "anna@example.org", tag, "INBOX")
	if !s.hasSystemUsers {
		s.send(host, "anna@example.org", tag+"-offer", "Junk")
	}
	s.expectMail(host)
}

// send sends a message that Anna should find in a folder.
func (s *installedSite) send(host, to, subject, folder string) {
	s.t.Helper()
	text := "Subject: " + subject + "\r\n\r\nhello\r\n"
	if folder == "Junk" && !s.hasFilter {
		text = "X-Spam-Flag: YES\r\n" + text
	}
	retry(s.t, func() error { return sendText(host, to, text) })
	s.mail = append(s.mail, folder+" "+subject)
}

func sendText(host, to, text string) error {
	c, err := smtp.Dial(net.JoinHostPort(host, "25"))
	if err != nil {
		return err
	}
	defer c.Close()
	if err := errors.Join(c.Mail("you@example.net"), c.Rcpt(to)); err != nil {
		return err
	}

	w, err := c.Data()
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(w, "From: you@example.net\r\nTo: %s\r\n%s", to, text)
	return errors.Join(err, w.Close())
}

// tidyInbox moves two messages to a new folder and then deletes one of them.
func (s *installedSite) tidyInbox(host, tag string) {
	s.t.Helper()
	err := s.runAsAnna(host, func(c *mailuser.Session) error {
		inbox, err := readUIDs(c, "INBOX")
		err = errors.Join(err, c.CreateFolder(tag))
		unmoved := c.MoveTo(tag, inbox[tag+"-moved"][0], inbox[tag+"-deleted"][0])

		folder, unread := readUIDs(c, tag)
		return errors.Join(err, unmoved, unread, c.Remove(folder[tag+"-deleted"]...))
	})
	if err != nil {
		s.t.Fatal(err)
	}

	s.mail = slices.DeleteFunc(s.mail, func(m string) bool { return strings.HasPrefix(m, "INBOX "+tag+"-") })
	s.mail = append(s.mail, tag+" "+tag+"-moved")
}

// sortJunk moves a message into Junk and back, and deletes the spam. Only the two
// moves may train the filter.
func (s *installedSite) sortJunk(host, tag string) {
	s.t.Helper()
	err := s.runAsAnna(host, func(c *mailuser.Session) error {
		inbox, err := readUIDs(c, "INBOX")
		if err := errors.Join(err, c.MoveTo("Junk", inbox[tag]...)); err != nil {
			return err
		}
		junk, err := readUIDs(c, "Junk")
		return errors.Join(err, c.MoveTo("INBOX", junk[tag]...), c.Remove(junk[tag+"-offer"]...))
	})
	if err != nil {
		s.t.Fatal(err)
	}
	s.mail = slices.DeleteFunc(s.mail, func(m string) bool { return m == "Junk "+tag+"-offer" })
	s.expectMail(host)

	if !s.trainsFilter {
		return
	}
	active := host
	if tag == "passive" {
		active = passiveFor[host]
	}
	if got, want := s.typeCommand(active, "grep "+tag+" /var/log/training"), "spam "+tag+"\nham "+tag+"\n"; got != want {
		s.t.Errorf("the filter learned %q, want %q", got, want)
	}
}

// expectMail waits until Anna has exactly the expected mail. It ignores
// Expunged, which she only sees after mailraft is uninstalled.
func (s *installedSite) expectMail(host string) {
	s.t.Helper()
	retry(s.t, func() error {
		return s.runAsAnna(host, func(c *mailuser.Session) error {
			var found []string
			folders, err := c.List("", "*", nil).Collect()
			for _, f := range folders {
				if f.Mailbox == "Expunged" {
					continue
				}
				bySubject, unread := readUIDs(c, f.Mailbox)
				err = errors.Join(err, unread)
				for subject, uids := range bySubject {
					found = append(found, slices.Repeat([]string{f.Mailbox + " " + subject}, len(uids))...)
				}
			}

			slices.Sort(found)
			if slices.Sort(s.mail); !slices.Equal(found, s.mail) {
				queue, _ := tryDebianHosts("", "run", host, "--", "postqueue", "-p")
				return errors.Join(err, fmt.Errorf("Anna has %q on %s, want %q\n%s", found, host, s.mail, queue))
			}
			return err
		})
	})
}

// readUIDs selects a folder and returns its messages' UIDs, keyed by subject.
func readUIDs(c *mailuser.Session, folder string) (map[string][]imap.UID, error) {
	selected, err := c.Select(folder, nil).Wait()
	if err != nil || selected.NumMessages == 0 {
		return nil, err
	}

	messages, err := c.Fetch(imap.SeqSet{{Start: 1, Stop: selected.NumMessages}}, &imap.FetchOptions{UID: true, Envelope: true}).Collect()
	uids := map[string][]imap.UID{}
	for _, m := range messages {
		uids[m.Envelope.Subject] = append(uids[m.Envelope.Subject], m.UID)
	}
	return uids, err
}

func (s *installedSite) annasLogin() string {
	if s.hasSystemUsers {
		return "anna"
	}
	return "anna@example.org"
}

func (s *installedSite) runAsAnna(host string, run func(*mailuser.Session) error) error {
	c, err := imapServer(host).LogIn(s.annasLogin())
	if err != nil {
		return err
	}
	defer c.Close()
	return run(c)
}

// errorLog is where Dovecot logs warnings and errors, as configured in common.sh.
const errorLog = "/var/log/dovecot-errors"

var loggedError = regexp.MustCompile(`.*(Error|Fatal|Panic): .*`)

func (s *installedSite) expectNoErrors() {
	s.t.Helper()
	for _, host := range s.mailboxHosts() {
		log := s.typeCommand(host, "sed /mailraft-skips-expunged/d "+errorLog) // documented in docs/pair/plugins.md

		// The disabled account is logged once per start of the service, and the installation can start it twice.
		log = strings.Replace(log, "doveadm(absent@example.org): Error: User doesn't exist", "", 2)
		if found := loggedError.FindAllString(log, -1); found != nil {
			s.t.Errorf("Dovecot on %s logged:\n%s", host, strings.Join(found, "\n"))
		}
	}
}

func (s *installedSite) typeOnServers(command string) {
	s.t.Helper()
	for _, host := range s.mailboxHosts() {
		s.typeCommand(host, command)
	}
}

func (s *installedSite) readMailSettings() (all string) {
	for _, host := range s.mailboxHosts() {
		all += debianHosts(s.t, "", "run", host, "--", "sh", "-c", "postconf -n; postconf -M; doveconf -n")
	}
	return all
}
