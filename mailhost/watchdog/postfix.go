package watchdog

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"mailraft/admin/api"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/postfix"
)

// The members see only the mail that Postfix gives them. This file finds out whether Postfix receives mail, and passes it on.

const (
	smtpPort = 25

	// backlogIntervals must outlast the first retry of Postfix, which comes after five to ten minutes.
	backlogIntervals = 10
	backlogMin       = 2 // messages

	sampleSize    = 100 // users whose entries in the tables of Postfix are looked up in one run
	listIntervals = 10  // between two listings of the users
	lookupTimeout = 15 * time.Second
)

type postfixCheck struct {
	*Watchdog
	sampleNumber int

	usersMu sync.Mutex
	users   []string
	listed  time.Time
}

// tryListeners tries the ports on which Postfix receives mail from other hosts.
func (c *postfixCheck) tryListeners(ctx context.Context, t turn) []api.Finding {
	listeners, err := postfix.ListPublicListeners(ctx)
	if err != nil {
		return newFinding(api.FindingPostfixDown, "%s", firstLine(err))
	}

	var faults []portFault
	if !slices.ContainsFunc(listeners, func(l postfix.Listener) bool { return l.Port == smtpPort }) {
		text := "not open to other hosts in master.cf or inet_interfaces"
		faults = append(faults, portFault{kind: api.FindingPostfixDown, port: smtpPort, text: text})
	}

	// Each run tries only every other listener, because Postfix logs each probe. A listener with a Delay is a postscreen, which
	// holds back its greeting. Its probe takes long to fail, so it is tried in each run.
	ofTurn := takeTurns(listeners, t)
	listeners = slices.DeleteFunc(listeners, func(l postfix.Listener) bool { return l.Delay == 0 && !slices.Contains(ofTurn, l) })

	recipient := inventRecipient(c.listUsers(ctx, t.isForced))
	for _, o := range runAll(listeners, func(l postfix.Listener) outcome { return tryListener(ctx, l, recipient) }) {
		switch {
		case errors.As(o.err, new(deferralError)):
			faults = append(faults, portFault{kind: api.FindingPostfixDefers, port: o.port, text: describe(o.err)})
		case o.err != nil:
			faults = append(faults, portFault{kind: api.FindingPostfixDown, port: o.port, text: describe(o.err)})
		}
		faults = append(faults, o.judgeCertificate(time.Now())...)
	}
	return summarize("Postfix", faults)
}

// inventRecipient returns an unknown address in a domain of the users. Postfix must ask all its tables to refuse it, and no
// quota service opens a mailbox for it.
func inventRecipient(users []string) string {
	for _, name := range users {
		if i := strings.LastIndex(name, "@"); i >= 0 {
			return "mailraft-probe" + name[i:]
		}
	}
	return "mailraft-probe@localhost"
}

func tryListener(ctx context.Context, l postfix.Listener, recipient string) outcome {
	p := probe{dialect: smtpDialect, host: l.Host, port: l.Port, hasTLS: l.HasTLS, sendsHeader: l.IsBehindProxy, delay: l.Delay}
	if l.Port == smtpPort { // the other ports want a login first
		p.recipient = recipient
	}
	o := p.run(ctx)

	// With smtpd_delay_reject = no, or at a limit for connections, the site's rules already refuse the greeting or the first EHLO.
	if refusal, isRefused := o.err.(refusalError); isRefused && siteRule.MatchString(refusal.reply) {
		o.err = nil
	}
	return o
}

// findBypass checks the settings, and the entries of some users. It takes other users each time, unless it has found a fault.
func (c *postfixCheck) findBypass(ctx context.Context, t turn) []api.Finding {
	// t.isSuspect means that the last run has found a fault, which counts only if it is seen again.
	if !t.isSuspect {
		c.sampleNumber++
	}

	var sample []string
	users := c.listUsers(ctx, t.isForced)
	samples := len(users)/sampleSize + 1
	for i := c.sampleNumber % samples; i < len(users); i += samples {
		sample = append(sample, users[i])
	}

	// A table whose database hangs is no bypass.
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()

	if err := postfix.CheckConnected(ctx, c.Postfix, sample, dovecot.ReadLMTPPorts(ctx, c.Dovecot)); err != nil {
		return newFinding(api.FindingPostfixBypass, "%s", firstLine(err))
	}
	return nil
}

// checkFallback reports a Postfix that would not use the other server's member
// while the local one is down.
func (c *postfixCheck) checkFallback(ctx context.Context, _ turn) []api.Finding {
	site, err := c.locate(ctx)
	if err != nil {
		return nil // there is no member to report to
	}
	if err := postfix.CheckFallback(ctx, site.OwnAddr); err != nil {
		return newFinding(api.FindingPostfixFallback, "%v", err)
	}
	return nil
}

// findBacklog counts the messages in the queue, and those for mailboxes that have waited too long.
func (c *postfixCheck) findBacklog(ctx context.Context, t turn) []api.Finding {
	age := backlogIntervals * c.Every
	q, err := postfix.ReadQueue(ctx, c.listUsers(ctx, t.isForced), time.Now().Add(-age))
	c.measure(func(r *api.ServerReport) { r.Queued = q.Messages })

	switch {
	case err != nil:
		return newFinding(api.FindingPostfixBacklog, "cannot read the queue: %s", firstLine(err))
	case q.Overdue < backlogMin:
		return nil
	case q.Reason == "":
		return newFinding(api.FindingPostfixBacklog, "%d messages queued for more than %s", q.Overdue, age)
	}
	return newFinding(api.FindingPostfixBacklog, "%d messages queued for more than %s: %s", q.Overdue, age, q.Reason)
}

// listUsers returns the users of Dovecot, as they were some minutes ago or when Dovecot last listed them.
func (c *postfixCheck) listUsers(ctx context.Context, isForced bool) []string {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()

	c.usersMu.Lock()
	defer c.usersMu.Unlock()

	if isForced || time.Since(c.listed) >= listIntervals*c.Every {
		if users, err := c.Dovecot.ListUsers(ctx); err == nil {
			c.users, c.listed = users, time.Now()
		}
	}
	return c.users
}
