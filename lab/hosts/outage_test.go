//go:build e2e

// This file has the outages that tests cause on a site, and the users who log in meanwhile.

package hosts

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"mailraft/lab/mailuser"
)

// cutPower ends a host at once. It sends no further packet, so its connections stay open for the other hosts.
func (s *site) cutPower(host string) { debianHosts(s.t, "", "kill", host) }

// cutLink drops all packets between a server and some other hosts, until heal is called. Users still reach all hosts.
func (s *site) cutLink(server string, others ...string) (heal func()) {
	var addrs []string
	for _, host := range others {
		addrs = append(addrs, addressOf(host))
	}

	s.runScript(server, fmt.Sprintf(`nft 'table ip apart {
		chain in { type filter hook input priority -9; ip saddr { %s } drop; }
		chain out { type filter hook postrouting priority 0; ip daddr { %[1]s } drop; }
	}'`, strings.Join(addrs, ", ")))
	return func() { s.typeCommand(server, "nft delete table ip apart") }
}

func addressOf(host string) string { return "192.0.2.1" + strings.TrimPrefix(host, "host") }

// makeLeader returns when the member of a host leads.
func (s *site) makeLeader(host string) {
	retry(s.t, func() error {
		st, err := s.readStatus()
		for _, m := range st.Members {
			if m.Name == host && m.ID == st.Member.Leader {
				return nil
			}
		}
		out, _ := tryDebianHosts("", "run", "host3", "--", "mailraft", "boundary", "transfer-leader", host)
		return fmt.Errorf("%s does not lead: %w\n%s", host, err, out)
	})
}

// loginPatience is how long a mail program waits for a login.
const loginPatience = time.Minute

// steadyUsers are users of testdata/site.sh.
var steadyUsers = []string{"anna@example.org", "bert@example.org", "carl@example.org", "moved@example.org", "away@example.org"}

// allowManySessions lets each user stand for many, whose held logins all arrive at once.
func (s *site) allowManySessions() {
	for _, host := range s.mailboxHosts() {
		s.typeCommand(host, "echo 'mail_max_userip_connections = 200' >/etc/dovecot/conf.d/99-many.conf && doveadm reload")
	}
}

// reachIMAP returns the IMAP port of a host.
func reachIMAP(host string) mailuser.Server {
	addr := net.JoinHostPort(host, "993")
	return mailuser.Server{Addr: addr, UsesTLS: true, Password: "secret", ConnectTimeout: loginPatience, LoginTimeout: loginPatience}
}

// openInbox logs a user in, and selects the inbox.
func openInbox(host, user string) (*mailuser.Session, error) {
	deadline := time.Now().Add(loginPatience)
	c, err := reachIMAP(host).LogIn(user)
	if err != nil {
		return nil, err
	}

	defer c.CloseAfter(time.Until(deadline)).Stop()
	if _, err := c.Select("INBOX", nil).Wait(); err != nil {
		c.Close()
		return nil, fmt.Errorf("select the inbox: %w", err)
	}
	return c, nil
}

// loginAttempt is one call of openInbox.
type loginAttempt struct {
	began, ended time.Time
	err          error
}

// loginAttempts are in the order of their ends.
type loginAttempts []loginAttempt

// logInSteadily begins a login at each interval, and none waits for another. stop waits for the logins in flight.
// The site needs allowManySessions.
func (s *site) logInSteadily(host string, interval time.Duration) (stop func() loginAttempts) {
	var mu sync.Mutex
	var attempts loginAttempts
	logIn := func(user string) {
		began := time.Now()
		c, err := openInbox(host, user)
		if err == nil {
			defer c.Close()
		}

		mu.Lock()
		defer mu.Unlock()
		attempts = append(attempts, loginAttempt{began: began, ended: time.Now(), err: err})
	}

	end := runInBackground(s.t, func(ctx context.Context) {
		var inFlight sync.WaitGroup
		defer inFlight.Wait()

		n := 0
		for range tick(ctx, interval) {
			user := steadyUsers[n%len(steadyUsers)]
			inFlight.Go(func() { logIn(user) })
			n++
		}
	})
	return func() loginAttempts { end(); return attempts }
}

// listFailed returns the attempts that have failed.
func (all loginAttempts) listFailed() loginAttempts {
	return slices.DeleteFunc(slices.Clone(all), func(a loginAttempt) bool { return a.err == nil })
}

// findLongestGap returns the longest time between two successful logins.
func (all loginAttempts) findLongestGap() (gap time.Duration) {
	good := slices.DeleteFunc(slices.Clone(all), func(a loginAttempt) bool { return a.err != nil })
	for i := 1; i < len(good); i++ {
		gap = max(gap, good[i].ended.Sub(good[i-1].ended))
	}
	return gap
}

func (a loginAttempt) String() string {
	return fmt.Sprintf("%s, after %.1f s: %v", a.began.Format("15:04:05.000"), a.ended.Sub(a.began).Seconds(), a.err)
}
