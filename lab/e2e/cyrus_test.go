//go:build e2e

package e2e

import (
	"fmt"
	"net"
	"net/smtp"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/lab/internal/page"
)

// TestCyrus sets up two Cyrus servers using the files and commands in
// docs/queue/cyrus.md. It kills the first while the replica is lagging,
// brings it back as the replica, then kills the second. Neither failover may
// lose or duplicate mail, or repeat a vacation reply.
func TestCyrus(t *testing.T) {
	const packages = "MAILRAFT_E2E_CYRUS"
	if os.Getenv(packages) == "" { // the namespace has no access to Debian's archive
		t.Setenv(packages, unpackCyrus(t))
	}
	if !runInNamespace(t) {
		return
	}
	s := startCyrusSite(t, os.Getenv(packages))
	s.createUsers()
	cron := s.Block("* * * * *")
	s.first.writeBlock(cron)
	_, job, _ := strings.Cut(cron, " root ")
	s.failOver(s.first, s.second, "b", job)

	s.first.run("systemctl start cyrus-imapd")
	if out, err := s.first.try(job); err == nil || !strings.Contains(out, "not replicated") {
		t.Errorf("the old server replicated its state: %v: %s", err, out)
	}
	s.play(s.Section("Rebuild the failed server as a replica")[0])
	s.failOver(s.second, s.first, "a", strings.Replace(job, "a b mbx2", "b a mbx1", 1))
	s.CheckComplete("")
}

// cyrusSite holds the guide (docs/queue/cyrus.md), the servers built from
// it and the mail that users should have.
type cyrusSite struct {
	*page.Page
	b             *boundary
	first, second *cyrus
	outside       *sink // receives vacation replies and redirects
	users         []string
	sent          int          // message count; numbers start at 0 and determine the recipient
	deleted       map[int]bool // messages that users have permanently deleted
}

const (
	cyrusUsers      = 6
	vacationUsers   = 2 // the first users
	redirectUsers   = 2 // the next users
	cyrusRound      = 10 * cyrusUsers
	cyrusSlack      = 2 * time.Second
	cyrusHostsTable = "127.0.0.1 localhost\n10.77.0.2 mx1.example.org\n10.77.1.2 mx2.example.org\n10.77.2.2 mx3.example.org\n" +
		"10.77.3.2 mbx1.example.org\n10.77.4.2 mbx2.example.org\n"
)

// startCyrusSite starts three members, both servers and HAProxy, and connects
// them as the guide describes.
func startCyrusSite(t *testing.T, packages string) *cyrusSite {
	dir := t.TempDir()
	newHosts(t, 5)
	writeText(t, dir+"/hosts", cyrusHostsTable, 0o644)
	runCommand(t, "mount", "--bind", dir+"/hosts", "/etc/hosts")
	writeSelfSigned(t, dir, "mbx1.example.org", month)
	writeSelfSigned(t, dir, "mbx2.example.org", month)
	runCommand(t, "sh", "-ec", `cd "$0"; cat mbx*.pem >roots`, dir)
	writeText(t, dir+"/imap-password", cyrusPassword+"\n", 0o600)
	changes := []string{"DB1", "DB2", "8025", "2527", "8125", "2526", "slack 10m", "slack " + cyrusSlack.String(), "/etc/mailraft", dir}
	outside := startSinkAt(t, net.JoinHostPort(mailboxHost, "0"))
	s := &cyrusSite{Page: page.Read(t, "queue/cyrus").Replace(changes...), outside: outside, deleted: map[int]bool{}}
	for i := range cyrusUsers {
		s.users = append(s.users, fmt.Sprintf("user%d@example.org", i))
	}
	s.b = startWithOptions(t, loopback.Options{
		Params: map[string]string{"failover-after": "15s", "shadow-resubmit-time-span": "30s"},
		Host:   hostAddr,
		Wrap:   func(i int) []string { return []string{"ip", "netns", "exec", fmt.Sprint("h", i)} },
		EditConfig: func(_ int, text string) string {
			return text + s.Block("deliver.imap") + fmt.Sprintf("ca-file = %q\n", filepath.Join(dir, "roots"))
		},
	})
	s.first, s.second = newCyrus(s.b, packages, "mbx1.example.org", 3), newCyrus(s.b, packages, "mbx2.example.org", 4)
	s.second.useAlternateNamespace()
	for _, c := range []*cyrus{s.first, s.second} {
		fill := strings.NewReplacer("HOST", c.name, "CERTIFICATES", dir, "OUTSIDE", s.outside.addr, "USERS", strings.Join(s.users, " "))
		c.run(fill.Replace(installCyrus))
		c.writeBlock(s.Block("proxyservers"))
		c.run("sed -i '/^SERVICES/r /dev/stdin' /etc/cyrus.conf <<'END'\n" + s.Block("lmtpd") + "END")
		c.writeBlock(s.Block("sync_client"))
		c.run("chmod 755 /usr/local/sbin/replicate-mailboxes; systemctl start cyrus-imapd")
		token := strings.TrimSpace(s.b.cli("boundary", "token", "--role", "mailbox", "-o", "id"))
		c.run(fmt.Sprintf("echo %s | mailraft boundary enroll --name %s --token - mx1.example.org:2527", token, c.name))
	}
	s.play(s.Block("mailraft database add"))
	startHAProxy(t, dir, debianDefaults+page.Read(t, "pair/without-postfix").Replace(changes...).Block("listen imap"))
	return s
}

// play runs each line of a block on the host named in its comment, or otherwise
// on a member.
func (s *cyrusSite) play(block string) {
	s.b.t.Helper()
	for line := range strings.Lines(block) {
		switch {
		case strings.Contains(line, "# on mbx1"):
			s.first.run(line)
		case strings.Contains(line, "# on mbx2"):
			s.second.run(line)
		default:
			s.first.run("export MAILRAFT_SOCKET=" + s.b.Members[0].Socket + "\n" + line)
		}
	}
}

func (s *cyrusSite) createUsers() {
	c := s.first
	admin := logInByIMAP(s.b.t, net.JoinHostPort(c.name, "143"), "cyrus", cyrusPassword)
	for i, user := range s.users {
		s.b.cli("directory", "mailbox", "add", user, "--database", "DB2")
		for _, folder := range []string{"", ".Archive", ".Trash"} {
			c.imap(admin, "CREATE user.%s", strings.Replace(user, "@", folder+"@", 1))
		}
		switch {
		case i < vacationUsers:
			c.installRule(user, `require "vacation"; vacation "I am away.";`)
		case i < vacationUsers+redirectUsers:
			c.installRule(user, `require "copy"; redirect :copy "home@elsewhere.example";`)
		}
	}
}

// failOver replicates one round of mail with the cron job, and a second round
// for only half the users. It then kills the active server while mail is
// arriving, and checks the mailboxes on the other one.
func (s *cyrusSite) failOver(from, to *cyrus, copy, job string) {
	s.sendMail(cyrusRound)
	s.simulateUsers(from)
	time.Sleep(2 * cyrusSlack) // this round is too old to be resubmitted
	from.run(job)
	replicated := s.sent

	s.sendMail(cyrusRound)
	s.simulateUsers(from)
	for i := 0; i < cyrusUsers; i += 2 {
		from.run("cyrus sync_client -u -S " + to.name + " " + s.users[i])
	}
	s.b.awaitHealthyCopy("DB2", copy)
	s.sendMail(cyrusUsers)
	from.run(killCyrus)
	s.sendMail(cyrusUsers)
	s.b.awaitActiveCopy("DB2", copy)
	s.b.awaitRequests()
	s.checkMailboxes(to, replicated)
	s.checkRules()
}

// sendMail sends messages to the users round-robin. Each user gets some with no
// Message-ID, and some with identical Message-IDs and dates.
func (s *cyrusSite) sendMail(count int) {
	for range count {
		n := s.sent
		s.sent++
		header := fmt.Sprintf("Message-ID: <%d@client.example>\r\n", n)
		switch n / cyrusUsers % 5 {
		case 0:
			header = ""
		case 1, 2:
			header = "Message-ID: <scan@printer.example>\r\nDate: Sun, 1 Mar 2026 09:00:00 +0000\r\n"
		}
		from, to := fmt.Sprintf("s%d@sender.example", n), s.users[n%cyrusUsers]
		text := fmt.Sprintf("%sFrom: %s\r\nTo: %s\r\nSubject: letter #%d\r\n\r\nHello.\r\n", header, from, to, n)
		if err := smtp.SendMail(s.b.Members[n%len(s.b.Members)].SMTP, nil, from, []string{to}, []byte(text)); err != nil {
			s.b.t.Fatal(err)
		}
	}
}

// awaitUsersOn waits until all mail is delivered and HAProxy routes users to c.
func (s *cyrusSite) awaitUsersOn(c *cyrus) {
	s.b.awaitEmptyQueue()
	s.b.eventually("users reach "+c.name, func() error {
		if got := readBanner(imapProxyAddr); !strings.Contains(got, c.name) {
			return fmt.Errorf("%w: %q", errNotYet, got)
		}
		return nil
	})
}

var (
	numberInSubject = regexp.MustCompile(`(?m)^Subject: .*#(\d+)`)
	fetchedSubject  = regexp.MustCompile(`UID (\d+).*\nSubject: .*#(\d+)`)
)

const fetchSubjects = "UID FETCH 1:* (UID BODY.PEEK[HEADER.FIELDS (SUBJECT)])"

// simulateUsers has each user archive, trash or delete some of their INBOX messages.
func (s *cyrusSite) simulateUsers(c *cyrus) {
	s.awaitUsersOn(c)
	for _, user := range s.users {
		session := logInByIMAP(s.b.t, imapProxyAddr, user, cyrusPassword)
		c.imap(session, "SELECT INBOX")
		for _, m := range fetchedSubject.FindAllStringSubmatch(c.imap(session, fetchSubjects), -1) {
			uid := m[1]
			n, _ := strconv.Atoi(m[2])
			switch n / cyrusUsers % 7 {
			case 0:
				c.imap(session, "UID MOVE %s %sArchive", uid, c.prefix)
			case 1:
				c.imap(session, "UID MOVE %s %sTrash", uid, c.prefix)
			case 2:
				c.imap(session, `UID STORE %s +FLAGS (\Deleted)`, uid)
				s.deleted[n] = true
			}
		}
		c.imap(session, "CLOSE")
		session.Close()
	}
}

// checkMailboxes checks that users see the expected mail. A deleted message may
// only reappear if it was delivered after the last complete replication.
// replicated is the number of messages delivered before that point.
func (s *cyrusSite) checkMailboxes(c *cyrus, replicated int) {
	s.awaitUsersOn(c)
	found := map[int]int{}
	for _, user := range s.users {
		session := logInByIMAP(s.b.t, imapProxyAddr, user, cyrusPassword)
		for _, folder := range []string{"INBOX", c.prefix + "Archive", c.prefix + "Trash"} {
			c.imap(session, "EXAMINE %s", folder)
			countSubjects(found, c.imap(session, fetchSubjects))
		}
		session.Close()
	}
	var missing, twice, returnedOld, returnedRecent []int
	for n := range s.sent {
		switch {
		case found[n] > 1:
			twice = append(twice, n)
		case found[n] == 0 && !s.deleted[n]:
			missing = append(missing, n)
		case found[n] == 1 && s.deleted[n] && n < replicated:
			returnedOld = append(returnedOld, n)
		case found[n] == 1 && s.deleted[n]:
			returnedRecent = append(returnedRecent, n)
		}
	}
	s.b.t.Logf("%s: of %d messages, %d are missing and %d are duplicated; of %d deleted ones, %d recent and %d older ones reappeared",
		c.name, s.sent, len(missing), len(twice), len(s.deleted), len(returnedRecent), len(returnedOld))
	if len(missing)+len(twice)+len(returnedOld) > 0 {
		s.b.t.Errorf("missing: %v, duplicated: %v, older messages that reappeared: %v", missing, twice, returnedOld)
	}
}

// checkRules checks that each message to a user on vacation triggered exactly
// one reply. Repeated replies are tolerated for messages that were in flight
// during the kill. Repeated redirects are only counted, because Cyrus has no
// header that prevents them.
func (s *cyrusSite) checkRules() {
	caused := map[int]int{}
	for _, text := range s.outside.messages() {
		countSubjects(caused, text)
	}
	var replies, inFlight, redirects int
	for n := range s.sent {
		wasInFlight := n%(2*cyrusRound+2*cyrusUsers) >= 2*cyrusRound
		switch user := n % cyrusUsers; {
		case user < vacationUsers && caused[n] == 0:
			s.b.t.Errorf("no vacation reply for message %d", n)
		case user < vacationUsers && wasInFlight:
			inFlight += caused[n] - 1
		case user < vacationUsers:
			replies += caused[n] - 1
		case caused[n] > 1:
			redirects += caused[n] - 1
		}
	}
	s.b.t.Logf("repeated so far: %d vacation replies, %d for messages in flight, and %d redirects", replies, inFlight, redirects)
	if replies > 0 {
		s.b.t.Errorf("%d vacation replies were repeated", replies)
	}
}

// countSubjects increments counts for each message number that appears in a
// Subject header in text.
func countSubjects(counts map[int]int, text string) {
	for _, m := range numberInSubject.FindAllStringSubmatch(text, -1) {
		n, _ := strconv.Atoi(m[1])
		counts[n]++
	}
}
