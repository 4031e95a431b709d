//go:build e2e

// Some faults last for a whole endurance run. This file has a team of three users who all get the same mail. One shares the
// inbox with a colleague, whose own copy must not be taken for a duplicate. The third mailbox can never be synchronized.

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
	// failingUserKeeps is less than the hold time of the run. The older mail of the failing mailbox can be on the other server.
	failingUserKeeps = 5 * time.Minute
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

// team has the messages that Postfix has accepted for the team.
type team struct {
	mu       sync.Mutex
	accepted map[string]time.Time // by subject
}

// addTeam adds the team to a server that does not have mailraft yet.
func (e *endurance) addTeam(host string) {
	for _, user := range []string{sharingUser, colleague, failingUser} {
		const inserts = "insert into users values ('%s', 'secret', '1G'); insert into aliases values ('%s', '%[1]s');"
		debianHosts(e.t, fmt.Sprintf(inserts, user, teamAddress), "run", host, "--", "sqlite3", "/etc/mail.db")
	}
	debianHosts(e.t, sharingSettings, "run", host, "--", "sh", "-c", "cat >>/etc/dovecot/local.conf && systemctl restart dovecot")
}

// beginLastingFaults shares the inbox, and makes a folder of the failing mailbox unreadable on the server that is never replaced.
func (e *endurance) beginLastingFaults() {
	e.typeCommand("host1", "doveadm acl set -u "+sharingUser+" INBOX user="+colleague+" lookup read")
	e.typeCommand("host1", "doveadm mailbox create -u "+failingUser+" Broken")
	e.awaitComplete("b")

	e.failingUser = failingUser
	e.typeCommand("host1", "chmod 0 /var/vmail/"+failingUser+"/Maildir/.Broken/cur")
}

// writeToTeam sends mail until ctx ends. It does not repeat a failed message, so that each one may arrive only once.
func (e *endurance) writeToTeam(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()

	for now := range tick(ctx, teamMailEvery) {
		host := servers[rand.IntN(2)].host
		running.Go(func() {
			subject := fmt.Sprintf("team-%d", now.Unix())
			text := fmt.Appendf(nil, "Message-ID: <%s@example.net>\r\nSubject: %[1]s\r\n\r\nhello\r\n", subject)
			if sendPlainly(host, teamAddress, text) == nil {
				e.team.mu.Lock()
				defer e.team.mu.Unlock()
				e.team.accepted[subject] = time.Now()
			}
		})
	}
}

// sendPlainly sends a message without STARTTLS, because the servers have signed their own certificates.
func sendPlainly(host, to string, text []byte) error {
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

// auditTeam checks that both faults still last, and that the team has its mail on the active server.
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
				isExcused := user == failingUser && (n > 1 || time.Since(at) > failingUserKeeps)
				if n != 1 && !isExcused {
					err = errors.Join(err, fmt.Errorf("%s has %s %d times", user, subject, n))
				}
			}
			return err
		})
	}
}
