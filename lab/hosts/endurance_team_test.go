//go:build e2e

// This file covers the faults that last for a whole endurance run. It uses a
// team of three users who all receive the same mail. The first shares an inbox
// with the second, whose own copy of a message must not be mistaken for a
// duplicate. The third user's mailbox always fails to replicate.

package hosts

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"net/smtp"
	"strings"
	"sync"
	"time"
)

const (
	teamAddress   = "team@example.org"
	sharingUser   = "owner@example.org"
	colleague     = "colleague@example.org"
	failingUser   = "broken@example.org"
	teamMailEvery = 10 * time.Second
	// failingUserWindow is the age up to which the failing user's mail must be
	// on the active server. Older mail may be on the other server. The window
	// is shorter than the run's hold time.
	failingUserWindow = 5 * time.Minute
)

const sharingSettings = `mail_plugins = quota acl
protocol lmtp {
  mail_plugins = quota acl sieve
}
plugin {
  acl = vfile
  acl_shared_dict = file:/var/vmail/shares
}
namespace inbox {
  separator = /
}
namespace shared {
  type = shared
  prefix = Shared/%%u/
  separator = /
  location = maildir:%%h/Maildir
  list = children
  subscriptions = no
}
`

// team records the messages that Postfix accepted for the team.
type team struct {
	mu       sync.Mutex
	accepted map[string]time.Time // by subject
}

// addTeam creates the team's accounts on a server, before mailraft is installed.
func (e *endurance) addTeam(host string) {
	for _, user := range []string{sharingUser, colleague, failingUser} {
		const inserts = "insert into users values ('%s', 'secret', '1G'); insert into aliases values ('%s', '%[1]s');"
		debianHosts(e.t, fmt.Sprintf(inserts, user, teamAddress), "run", host, "--", "sqlite3", "/etc/mail.db")
	}
	debianHosts(e.t, sharingSettings, "run", host, "--", "sh", "-c", "cat >>/etc/dovecot/local.conf && systemctl restart dovecot")
}

// injectLastingFaults shares the inbox, and makes one of the failing mailbox's
// folders unreadable on the server that's never replaced.
func (e *endurance) injectLastingFaults() {
	e.typeCommand("host1", "doveadm acl set -u "+sharingUser+" INBOX user="+colleague+" lookup read")
	e.typeCommand("host1", "doveadm mailbox create -u "+failingUser+" Broken")
	e.awaitInSync("b")

	e.failingUser = failingUser
	e.typeCommand("host1", "chmod 0 /var/vmail/"+failingUser+"/Maildir/.Broken/cur")
}

// writeToTeam sends mail until ctx is done. It doesn't retry failures, so no
// message should arrive more than once.
func (e *endurance) writeToTeam(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()

	for now := range tick(ctx, teamMailEvery) {
		host := servers[rand.IntN(2)].host
		running.Go(func() {
			subject := fmt.Sprintf("team-%d", now.Unix())
			text := fmt.Appendf(nil, "Message-ID: <%s@example.net>\r\nSubject: %[1]s\r\n\r\nhello\r\n", subject)
			if sendWithoutTLS(host, teamAddress, text) == nil {
				e.team.mu.Lock()
				defer e.team.mu.Unlock()
				e.team.accepted[subject] = time.Now()
			}
		})
	}
}

// sendWithoutTLS sends a message without STARTTLS, because the servers'
// certificates are self-signed.
func sendWithoutTLS(host, to string, text []byte) error {
	conn, err := net.DialTimeout("tcp", net.JoinHostPort(host, "25"), 3*time.Second)
	if err != nil {
		return err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(30 * time.Second))

	c, err := smtp.NewClient(conn, host)
	if err != nil {
		return err
	}
	if err := errors.Join(c.Mail("you@example.net"), c.Rcpt(to)); err != nil {
		return err
	}
	data, err := c.Data()
	if err != nil {
		return err
	}
	_, err = data.Write(text)
	return errors.Join(err, data.Close())
}

// auditTeam checks that both faults are still in effect and that the team's
// mail is on the active server.
func (e *endurance) auditTeam() {
	host := servers[e.active].host
	e.await("the status names the failing mailbox", host, "mailraft database show DB1 | grep "+failingUser)
	e.await("the inbox is shared", host, "doveadm mailbox list -u "+colleague+" | grep Shared/"+sharingUser)

	e.team.mu.Lock()
	accepted := maps.Clone(e.team.accepted)
	e.team.mu.Unlock()

	for _, user := range []string{sharingUser, colleague, failingUser} {
		retry(e.t, func() error {
			subjects, err := tryDebianHosts("", "run", host, "--", "doveadm", "fetch", "-u", user, "hdr.subject", "mailbox", "INBOX")
			for subject, at := range accepted {
				n := strings.Count(subjects, subject)
				isExcused := user == failingUser && (n > 1 || time.Since(at) > failingUserWindow)
				if n != 1 && !isExcused {
					err = errors.Join(err, fmt.Errorf("%s has %s %d times", user, subject, n))
				}
			}
			return err
		})
	}
}
