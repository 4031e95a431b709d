package smtpd

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// This file identifies the application behind a client. Its policy is enforced
// along with the other checks on senders and recipients.

// identifyApplication updates cl.application, and with it the client's limits. It's
// called after a login and for each message, since the policy may have changed.
func (s *Server) identifyApplication(cl *client, mayRelay bool) {
	cl.application = directory.IdentifyApplication(s.cfg.Applications(), cl.userName(), cl.ip)
	cl.isTrustedApplication = mayRelay && cl.application.Name != ""
	if cl.certName != "" { // a certificate is a login without an AUTH command
		s.limitedLogins.recordLogin(cl)
	}

	// We couldn't know who was connecting until now.
	if cl.isTrustedApplication && cl.usedConnectionRate {
		s.rates.connections.Refund(cl.limitKey, time.Now())
		cl.usedConnectionRate = false
	}
}

// applicationName returns the value for mail.Trace.Application.
func (cl *client) applicationName(isSubmitted bool) string {
	switch {
	case cl.application.Name != "" || !isSubmitted:
		return cl.application.Name
	case cl.userName() != "":
		return mail.CleanText(directory.ApplicationKey(cl.userName()), directory.MaxApplicationName)
	}
	return cl.ip.String()
}

// checkBounceAddress returns an error if a bounce to sender would take the message
// to someone that the client's application may not reach. An administrator has
// approved the application's senders, and the address in rewrite-sender.
func (cl *client) checkBounceAddress(tx *transaction) error {
	a, sender := &cl.application, tx.env.ReversePath
	isShared := tx.isSubmitted() && sender == cl.listener.RewriteSender
	if sender == "" || isShared || len(a.Senders) > 0 || a.MaySendTo(sender) {
		return nil
	}
	return reply.BounceDenied.Reply(a.Name)
}

// Bounds on limitedLogins.
const (
	limitedLoginPeriod = time.Hour
	maxLimitedLogins   = 1000
)

// limitedLogins remembers the logins that a rate limit has refused. Most programs
// never retry, so their mail is probably lost. It's safe for concurrent use.
type limitedLogins struct {
	mu        sync.Mutex
	lastLogin map[netip.Prefix]string // by client.limitKey, since connections are refused before they log in
	refusedAt map[string]time.Time    // by login
}

// recordLogin records that cl has just logged in.
func (l *limitedLogins) recordLogin(cl *client) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lastLogin == nil || len(l.lastLogin) >= maxLimitedLogins {
		l.lastLogin = map[netip.Prefix]string{}
	}
	if cl.isRateLimited() {
		l.lastLogin[cl.limitKey] = cl.userName()
	}
}

// recordRefusal records that a rate limit has refused cl.
func (l *limitedLogins) recordRefusal(cl *client) {
	l.mu.Lock()
	defer l.mu.Unlock()
	login := cmp.Or(cl.userName(), l.lastLogin[cl.limitKey])
	if login == "" {
		return
	}
	if l.refusedAt == nil || len(l.refusedAt) >= maxLimitedLogins {
		l.refusedAt = map[string]time.Time{}
	}
	l.refusedAt[directory.ApplicationKey(login)] = time.Now()
}

// LimitedLogins returns the logins that a rate limit has refused in the last hour,
// in lowercase.
func (s *Server) LimitedLogins() []string {
	l := &s.limitedLogins
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.refusedAt, func(_ string, at time.Time) bool { return time.Since(at) > limitedLoginPeriod })
	return slices.Sorted(maps.Keys(l.refusedAt))
}
