package status

import (
	"fmt"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

// This file reports a mailbox server that answers, but stores no mail, for example because its disk is full.
// A connection check finds nothing wrong with such a server. The leader only suspects it, because it defers mail.
// The copy counts as dead only if it also refuses a test message, which needs a test mailbox.

// suspicionMin is for how long a copy must have stored nothing before refusals alone are reported.
const suspicionMin = 30 * time.Second

const faultStoresNothing = "answers, but stores nothing"

// judgeSuspicion reports an active copy that defers all mail, but has not been declared dead. The evidence has three grades:
//
//  1. It has refused the test message. It is about to count as dead, so a failover can follow by itself.
//  2. It has deferred the mail of several mailboxes. An administrator must act.
//  3. It has deferred the mail of one mailbox, which may be the only one with a problem.
//
// Grades 2 and 3 are reported only after suspicionMin, and while mail waits.
func (j *judgement) judgeSuspicion(d *api.Database) {
	s, isSuspected := j.LeaderView.Suspicions[d.Name]
	active := d.ActiveCopy()
	isLasting := j.now.Sub(s.Since) >= suspicionMin && j.waiting[d.Name] > 0
	isSerious := isSuspected && (isLasting || s.TestRefused)
	if !isSerious || active.IsDead() || j.explainsDelivery(d) { // these are problems of their own
		return
	}

	p := problem{
		key:      fmt.Sprintf("database %s: active copy %s stores no mail", d.Name, d.Active),
		text:     fmt.Sprintf("database %s: active copy %s has stored no mail for %s: %s", d.Name, d.Active, j.formatAge(s.Since), s.Text),
		since:    s.Since,
		remedies: []remedy{inspectStorage(active)},
	}

	switch {
	case s.TestRefused:
		p.headline = fmt.Sprintf("%s gets no mail at the moment, because %s %s.", d.Name, serverOf(active), faultStoresNothing)
		p.stopped = []string{d.Name}
	case s.SeveralMailboxes:
		p.headline = fmt.Sprintf("%s gets no mail, because %s %s.", d.Name, serverOf(active), faultStoresNothing)
		p.critical = true // without a refused test message, no failover follows by itself
		p.stopped = []string{d.Name}
		p.remedies = append(p.remedies, useOtherCopy(d)...)
	default:
		p.headline = fmt.Sprintf("%s refuses the mail for one mailbox of %s, and has stored no other mail since then.",
			serverOf(active), d.Name)
		p.delivered = yesBut("", s.Since, p.headline)
	}

	p.remedies = append(p.remedies,
		advise("When the server is repaired, deliver at once", "mailraft queue retry", "db/"+d.Name))
	switch {
	case d.TestMailbox == "":
		p.remedies = append(p.remedies,
			advise("Name a mailbox for test messages, which no person uses", "mailraft database set", d.Name, "--test-mailbox", "ADDRESS").
				withEffect("Such a server then counts as failed."))
	case !s.TestRefused:
		p.remedies = append(p.remedies, advise("See whether the test mailbox "+d.TestMailbox+" is missing or full",
			"journalctl -u mailraft -g 'test message'"))
	}
	j.add(p)
}

func storesNothing(c api.DatabaseCopy) bool { return c.Health != nil && c.Health.StoresNothing }

// faultOf returns what is wrong with a dead copy, as the predicate of a sentence.
func faultOf(c api.DatabaseCopy) string {
	if storesNothing(c) {
		return faultStoresNothing
	}
	return "does not answer"
}

// inspectStorage returns the first step for a copy that answers, but stores nothing.
func inspectStorage(c api.DatabaseCopy) remedy {
	a := advise("See why copy "+c.Name+" stores nothing, for example with Dovecot", "doveadm log errors").
		on(serverOf(c)).withEffect("Its disk may be full or read-only.")
	if strings.HasPrefix(c.Addr, maildirScheme) {
		a.Label = "See whether the members may write to copy " + c.Name
		a.Host = ""
		a.Command = mail.ShellCommand("ls -l", serverOf(c))
	}
	return a
}
