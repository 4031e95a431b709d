package status

import (
	"fmt"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

// This file reports a mailbox server that answers, but stores no mail, for example because its disk is full. The server is the
// active copy of a mailbox database, which means that it gets all mail for that database.
//
// A connection check finds nothing wrong with such a server. When it defers mail, the leader only suspects it, because single
// mailboxes may be at fault. So the leader sends a test message, if the database has a test mailbox. Only if the server refuses
// that message too does the copy count as dead, and another copy can take over.

// suspicionMin is for how long a copy must have stored nothing before it is reported without a refused test message.
const suspicionMin = 30 * time.Second

const faultStoresNothing = "is up but cannot store mail"

// judgeSuspectedCopy reports an active copy that defers all mail, but has not been declared dead. The evidence has three grades:
//
//  1. It has refused the test message. It is about to count as dead, so a failover can follow by itself.
//  2. It has deferred the mail of several mailboxes. An administrator must act.
//  3. It has deferred the mail of one mailbox, which may be the only one with a problem.
//
// Grades 2 and 3 are reported only after suspicionMin, and while mail waits.
func (j *judgement) judgeSuspectedCopy(d *api.Database) {
	s, isSuspected := j.LeaderView.Suspicions[d.Name]
	active := d.ActiveCopy()
	isLasting := j.now.Sub(s.Since) >= suspicionMin && j.waitingByDatabase[d.Name] > 0
	isSerious := isLasting || s.TestRefused
	if !isSuspected || !isSerious {
		return
	}
	if active.IsDead() || j.serverFaultStopsDelivery(d) {
		return // another problem reports the dead copy, or the fault of its server
	}

	p := problem{
		key: fmt.Sprintf("database %s: active copy %s is not storing mail", d.Name, d.Active),
		text: fmt.Sprintf("database %s: active copy %s has not stored any mail for %s: %s",
			d.Name, d.Active, j.formatAge(s.Since), s.Text),
		stoppedSince: s.Since,
		remedies:     []remedy{inspectStorage(active)},
	}

	switch {
	case s.TestRefused:
		p.headline = fmt.Sprintf("%s is not currently receiving mail because %s %s.", d.Name, serverOf(active), faultStoresNothing)
		p.stoppedDatabases = []string{d.Name}
	case s.SeveralMailboxes:
		p.headline = fmt.Sprintf("%s is not receiving mail because %s %s.", d.Name, serverOf(active), faultStoresNothing)
		p.critical = true // without a refused test message, no failover follows by itself
		p.stoppedDatabases = []string{d.Name}
		p.remedies = append(p.remedies, adviseOtherCopy(d)...)
	default:
		p.headline = fmt.Sprintf("%s refused mail for one mailbox in %s and has not stored any other mail since.",
			serverOf(active), d.Name)
		p.delivery = answerDegraded(s.Since, p.headline)
	}

	p.remedies = append(p.remedies,
		advise("Once the server is fixed, retry delivery", "mailraft queue retry", "db/"+d.Name))

	// A test message would have settled the matter, so help to make that test work.
	switch {
	case d.TestMailbox == "":
		p.remedies = append(p.remedies,
			advise("Set up a dedicated mailbox for test messages", "mailraft database set", d.Name, "--test-mailbox", "ADDRESS").
				withEffect("A server that cannot store mail will then be marked as failed."))
	case !s.TestRefused:
		p.remedies = append(p.remedies, advise("Check whether test mailbox "+d.TestMailbox+" is missing or full",
			"journalctl -u mailraft -g 'test message'"))
	}
	j.add(p)
}

// storesNothing reports whether a copy answers, but is known to store no mail.
func storesNothing(c api.DatabaseCopy) bool { return c.Health != nil && c.Health.StoresNothing }

// doesNotAnswer reports whether a copy is dead because the members get no answer from it.
func doesNotAnswer(c api.DatabaseCopy) bool { return c.IsDead() && !storesNothing(c) }

// faultOf returns what is wrong with a dead copy, as the predicate of a sentence.
func faultOf(c api.DatabaseCopy) string {
	if storesNothing(c) {
		return faultStoresNothing
	}
	return "is not responding"
}

// inspectStorage returns the first step for a copy that answers, but stores nothing.
func inspectStorage(c api.DatabaseCopy) remedy {
	a := advise("See why copy "+c.Name+" cannot store mail, for example in Dovecot's log", "doveadm log errors").
		on(serverOf(c)).withEffect("Its disk may be full or read-only.")

	// A Maildir copy has no server. The members write into its directory themselves.
	if strings.HasPrefix(c.Addr, maildirScheme) {
		a.Label = "Check that the members can write to copy " + c.Name
		a.Host = anyHost
		a.Command = mail.ShellCommand("ls -l", serverOf(c))
	}
	return a
}
