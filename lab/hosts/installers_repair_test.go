//go:build e2e

package hosts

import (
	"fmt"
	"strings"
)

// These steps of TestInstallers repair Anna's mailbox while host2 is active.
// They follow the failover, which would resubmit the mail that she has just
// deleted if a recovery had lost its tombstones.

func (s *installedSite) reseedPassiveMailbox() {
	// The mail_log plugin quotes this header whenever a repair copies the message.
	if err := sendText("host2", "anna@example.org", "Message-ID: <Error: 1@example.net>\r\nSubject: quoted\r\n\r\nhello\r\n"); err != nil {
		s.t.Fatal(err)
	}
	s.mail = append(s.mail, "INBOX quoted")
	s.expectMail("host2")
	s.awaitInSync("a")

	s.typeCommand("host2", "mailraft dovecot reseed "+s.annasLogin())
	s.awaitOnEitherServer("journalctl -b | grep 'archived the passive mailbox'")
	s.expectRepaired("reseeded")
}

// recoverActiveMailbox loses Anna's Maildir, but not a quota file beside it.
func (s *installedSite) recoverActiveMailbox() {
	s.expectNoErrors()
	user := s.annasLogin()
	s.typeCommand("host2", `dir=$(doveadm mailbox path -u `+user+` INBOX) && test -d "$dir/cur" && mv "$dir" /var/tmp/lost`)
	s.awaitOnEitherServer("mailraft dovecot quarantine | grep '^" + user + " '")

	s.typeCommand("host2", "mailraft dovecot recover "+user)
	s.typeOnServers("truncate -s 0 " + errorLog) // Dovecot may have noticed the loss
	s.expectRepaired("recovered")
}

// expectRepaired checks that Anna has all her mail and can receive more, and
// that both servers count it once.
func (s *installedSite) expectRepaired(tag string) {
	s.t.Helper()
	s.awaitInSync("a")
	s.send("host2", "anna@example.org", tag, "INBOX")
	s.expectMail("host2")
	s.awaitInSync("a")
	s.awaitHealthy()

	for _, host := range s.mailboxHosts() {
		s.expectQuotaUsage(host)
	}
}

// expectQuotaUsage checks that Anna's quota counts her mail, except for what
// she has deleted.
func (s *installedSite) expectQuotaUsage(host string) {
	s.t.Helper()
	if s.hasSystemUsers {
		return
	}
	usage := s.typeCommand(host, "doveadm -f tab quota get -u anna@example.org")
	if !strings.Contains(usage, fmt.Sprintf("MESSAGE\t%d\t", len(s.mail))) {
		s.t.Errorf("Anna has %d messages, but her quota usage on %s is:\n%s", len(s.mail), host, usage)
	}
}

// awaitOnEitherServer repeats a shell command until it succeeds on one of the servers.
func (s *installedSite) awaitOnEitherServer(command string) {
	s.t.Helper()
	host := "host2"
	retry(s.t, func() error {
		host = passiveFor[host]
		_, err := tryDebianHosts("", "run", host, "--", "sh", "-c", command)
		return err
	})
}
