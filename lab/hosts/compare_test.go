//go:build e2e

package hosts

import (
	"regexp"
	"strings"
)

// compareBehaviour misconfigures the passive server, which runs Dovecot 2.4, in
// ways that comparing user databases and Postfix settings wouldn't reveal.
// "host compare" must report the differences without using the passive mailbox.
func (s *site) compareBehaviour() {
	const try = "mailraft host compare --try carl@example.org"
	const faults = `printf 'auth_mechanisms = plain login\nquota user {\n storage_size = 300K\n}\n' >>/etc/dovecot/local.conf`
	const setPassword = `sqlite3 -cmd '.timeout 10000' /etc/mail.db "update users set password = 'NEW' where name = 'carl@example.org'"`
	const restart = " && systemctl restart dovecot && postfix reload"

	s.awaitInSync("b")
	s.expectLines(s.typeCommand("host2", try), `active Sieve script +"rules", checksum \w+ +"rules"`)
	s.expectLines(s.typeCommand("host1", "! mailraft host compare --try unknown@example.org"), `LMTP recipient +FAILED +FAILED`)

	s.typeCommand("host2", "cp /etc/dovecot/local.conf . && "+faults+restart)
	s.expectLines(s.typeCommand("host1", "! mailraft host compare"),
		`Dovecot auth_mechanisms +plain +login plain`, `enforced quota for \S+ +1048576 KiB +300 KiB`)
	s.expectLines(s.typeCommand("host1", "! "+try),
		`submission login .*587 accepted \(PLAIN\) .*587 accepted \(LOGIN PLAIN\)`, `quota +1048576 KiB +300 KiB`)
	s.typeCommand("host2", "cp local.conf /etc/dovecot/"+restart)

	s.typeCommand("host2", strings.Replace(setPassword, "NEW", "stale", 1))
	s.expectLines(s.typeCommand("host1", "! "+try), `Dovecot login +accepted +FAILED`, `submission login .*accepted.* FAILED`)
	s.typeCommand("host2", strings.Replace(setPassword, "NEW", usersPassword, 1))

	s.typeCommand("host1", "mailraft host compare")
	s.typeCommand("host2", "test ! -e /var/vmail/carl@example.org/mailraft-used")
}

// expectLines checks that each regular expression matches at the start of a line.
func (s *site) expectLines(text string, patterns ...string) {
	s.t.Helper()
	for _, pattern := range patterns {
		if !regexp.MustCompile("(?m)^" + pattern).MatchString(text) {
			s.t.Errorf("no line matches %q", pattern)
		}
	}
}

// rejectingPorts are master.cf entries that reject the probes, each at a
// different stage of the session.
const rejectingPorts = `5001 inet n - n - - smtpd -o smtpd_tls_security_level=encrypt -o smtpd_tls_req_ccert=yes
5002 inet n - n - - smtpd -o smtpd_tls_wrappermode=yes -o smtpd_tls_req_ccert=yes
5003 inet n - n - - smtpd -o smtpd_delay_reject=no -o smtpd_client_restrictions=reject
5004 inet n - n - - smtpd -o smtpd_delay_reject=no -o smtpd_helo_restrictions=reject_non_fqdn_helo_hostname
5005 inet n - n - - smtpd -o smtpd_client_event_limit_exceptions= -o smtpd_client_connection_rate_limit=1
`

// rejectProbes checks that no alert is raised when the site's own restrictions
// reject the probes.
func (s *site) rejectProbes() {
	for _, host := range s.mailboxHosts() {
		s.typeCommand(host, "cp /etc/postfix/master.cf . && printf '"+rejectingPorts+"' >>/etc/postfix/master.cf && postfix reload")
	}
	s.stayHealthy()
	for _, host := range s.mailboxHosts() {
		s.typeCommand(host, "cp master.cf /etc/postfix/ && postfix reload")
	}
}
