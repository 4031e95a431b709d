//go:build e2e

// This file contains helpers for causing outages and for logging users in during them.

package hosts

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"mailraft/lab/internal/mailuser"
)

// cutPower kills a host instantly. It sends no more packets, so its connections
// still look open to the other hosts.
func (s *site) cutPower(host string) { debianHosts(s.t, "", "kill", host) }

// cutLink drops all packets between server and others until heal is called.
// Users can still reach every host.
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

// makeLeader transfers leadership to the member on host and waits for it to
// take effect.
func (s *site) makeLeader(host string) {
	retry(s.t, func() error {
		st, err := s.readStatus()
		for _, m := range st.Members {
			if m.Name == host && m.ID == st.Member.Leader {
				return nil
			}
		}
		out, _ := tryDebianHosts("", "run", "host3", "--", "mailraft", "boundary", "transfer-leader", host)
		return fmt.Errorf("%s is not the leader: %w\n%s", host, err, out)
	})
}

// loginTimeout is how long a mail client waits for a login.
const loginTimeout = time.Minute

// steadyUsers are created by testdata/site.sh.
var steadyUsers = []string{"anna@example.org", "bert@example.org", "carl@example.org", "moved@example.org", "away@example.org"}

// allowManySessions raises Dovecot's per-user connection limit. Each test user
// represents many real ones, and their held logins all arrive simultaneously.
func (s *site) allowManySessions() {
	for _, host := range s.mailboxHosts() {
		s.typeCommand(host, "echo 'mail_max_userip_connections = 200' >/etc/dovecot/conf.d/99-many.conf && doveadm reload")
	}
}

// imapServer returns the settings for connecting to host over IMAPS.
func imapServer(host string) mailuser.Server {
	addr := net.JoinHostPort(host, "993")
	return mailuser.Server{Addr: addr, UsesTLS: true, Password: "secret", ConnectTimeout: loginTimeout, LoginTimeout: loginTimeout}
}

// openInbox logs user in and selects the inbox.
func openInbox(host, user string) (*mailuser.Session, error) {
	deadline := time.Now().Add(loginTimeout)
	c, err := imapServer(host).LogIn(user)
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

// A loginAttempt records one call to openInbox.
type loginAttempt struct {
	began, ended time.Time
	err          error
}

// loginAttempts are ordered by completion time.
type loginAttempts []loginAttempt

// logInSteadily starts a login every interval, without waiting for earlier ones
// to finish. stop waits for those in flight. Call allowManySessions first.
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

// failures returns the attempts that failed.
func (all loginAttempts) failures() loginAttempts {
	return slices.DeleteFunc(slices.Clone(all), func(a loginAttempt) bool { return a.err == nil })
}

// longestGap returns the longest time between two successful logins.
func (all loginAttempts) longestGap() (gap time.Duration) {
	good := slices.DeleteFunc(slices.Clone(all), func(a loginAttempt) bool { return a.err != nil })
	for i := 1; i < len(good); i++ {
		gap = max(gap, good[i].ended.Sub(good[i-1].ended))
	}
	return gap
}

func (a loginAttempt) String() string {
	return fmt.Sprintf("%s, after %.1f s: %v", a.began.Format("15:04:05.000"), a.ended.Sub(a.began).Seconds(), a.err)
}
