package status

import (
	"fmt"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/phrase"
)

// This file reports an active database copy whose server is responding but
// can't store mail, for example because its disk is full.
//
// Such a server passes connection checks. Deferrals alone only make it a
// suspect, since the problem might be limited to individual mailboxes. To find
// out, the leader sends a message to the database's test mailbox, if it has
// one. Only if that fails too is the copy declared dead, allowing a failover.

// minSuspicionTime is how long a copy must go without storing mail before we
// report it, unless a test message has failed.
const minSuspicionTime = 30 * time.Second

const faultCannotStoreMail = "is up but cannot store mail"

// evaluateSuspectedCopy adds a problem if d's active copy is deferring all mail
// but hasn't been declared dead. There are three levels of evidence:
//
//  1. The test message failed (TestRejected). The copy is about to be declared
//     dead, so an automatic failover can follow.
//  2. Mail for multiple mailboxes was deferred (SeveralMailboxes). An
//     administrator needs to intervene.
//  3. Mail for one mailbox was deferred. That may be the only mailbox affected.
//
// The last two are only reported after minSuspicionTime, and only while mail is
// queued.
func (e *evaluator) evaluateSuspectedCopy(d *api.Database) {
	s, isSuspected := e.LeaderView.Suspicions[d.Name]
	active := d.ActiveCopy()
	isPersistent := e.now.Sub(s.Since) >= minSuspicionTime && e.queuedByDatabase[d.Name] > 0
	isSerious := isPersistent || s.TestRejected
	if !isSuspected || !isSerious {
		return
	}
	if active.IsDead() || e.serverFaultStopsDelivery(d) {
		return // already reported as a dead copy or a server fault
	}

	// The first two levels set stoppedDatabases. Their delivery answer is
	// computed later, from that and stoppedSince. The third level sets the
	// answer directly.
	p := problem{
		key: fmt.Sprintf("database %s: active copy %s is not storing mail", d.Name, d.Active),
		text: fmt.Sprintf("database %s: active copy %s has not stored any mail for %s: %s",
			d.Name, d.Active, e.formatAge(s.Since), s.Text),
		stoppedSince: s.Since,
		fixes:        []fix{adviseInspectingStorage(active)},
	}

	switch {
	case s.TestRejected:
		p.headline = fmt.Sprintf("%s is not currently receiving mail because %s %s.", d.Name, hostOrMaildir(active), faultCannotStoreMail)
		p.key += " for the test mailbox" // a new key, because an alert may have blamed a single mailbox
		p.stoppedDatabases = []string{d.Name}
	case s.SeveralMailboxes:
		p.headline = fmt.Sprintf("%s is not receiving mail because %s %s.", d.Name, hostOrMaildir(active), faultCannotStoreMail)
		p.critical = true // there's no automatic failover without a failed test message
		p.stoppedDatabases = []string{d.Name}
		p.fixes = append(p.fixes, adviseOtherCopy(d)...)
	default:
		p.headline = fmt.Sprintf("%s refused mail for one mailbox in %s and has not stored any other mail since.",
			hostOrMaildir(active), d.Name)
		p.delivery = answerDegraded(s.Since, p.headline)
	}

	p.fixes = append(p.fixes,
		advise("Once the server is fixed, retry delivery", "mailraft queue retry", "db/"+d.Name))

	// Unless a test message has failed, we can't be sure that the server is at
	// fault. Help the administrator get that check working.
	if d.TestMailbox == "" {
		p.fixes = append(p.fixes,
			advise("Set up a dedicated mailbox for test messages", "mailraft database set", d.Name, "--test-mailbox", "ADDRESS").
				withEffect("A server that cannot store mail will then be marked as failed."))
	}
	e.add(p)
}

// evaluateTestMailbox warns if a copy has rejected a test message because of the
// test mailbox itself.
func (e *evaluator) evaluateTestMailbox(d *api.Database) {
	reason := e.LeaderView.TestMailboxErrors[d.Name]
	if reason == "" {
		return
	}

	key := fmt.Sprintf("database %s: test mailbox %s is unusable", d.Name, d.TestMailbox)
	e.warnWithKey(key, key+", so a full or read-only disk would not cause a failover: "+reason,
		advise("Fix that mailbox on every copy, or choose another", "mailraft database set", d.Name, "--test-mailbox", "ADDRESS"))
}

// cannotStoreMail reports whether a copy is responding but is known to be
// unable to store mail.
func cannotStoreMail(c api.DatabaseCopy) bool { return c.Health != nil && c.Health.Unwritable }

// isUnresponsive reports whether a copy is dead because it isn't responding to
// the members.
func isUnresponsive(c api.DatabaseCopy) bool { return c.IsDead() && !cannotStoreMail(c) }

// describeCopyFault returns a phrase describing what's wrong with a dead copy,
// such as "is not responding".
func describeCopyFault(c api.DatabaseCopy) string {
	if cannotStoreMail(c) {
		return faultCannotStoreMail
	}
	return "is not responding"
}

// adviseInspectingStorage suggests the first troubleshooting step for a copy
// that can't store mail.
func adviseInspectingStorage(c api.DatabaseCopy) fix {
	a := advise("See why copy "+c.Name+" cannot store mail, for example in Dovecot's log", "doveadm log errors").
		on(hostOrMaildir(c)).withEffect("Its disk may be full or read-only.")

	// A Maildir copy has no server, because the members write to it directly.
	// For such a copy, hostOrMaildir returns the directory.
	if c.Addr.IsMaildir() {
		a.Label = "Check that the members can write to copy " + c.Name
		a.Host = anyHost
		a.Command = phrase.ShellCommand("ls -l", hostOrMaildir(c))
	}
	return a
}
