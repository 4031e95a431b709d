package admin

import (
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// A domain can be verified: if the directory does not list a recipient, the members ask the mailbox server
// whether it exists, and remember the answer. This file sets verification up, and shows and discards the answers.
//
// Verification is on if the domain or its mailbox database has the option Verify. For an accepted domain, whose
// mailboxes are ours, the active copy of the database is asked. For a relay domain, its next hop is asked.

// verifyCheck checks a change that switches verification on. It refuses the change if the mailbox server cannot
// tell a real recipient from an invented address, because verification would then be useless.
type verifyCheck struct {
	*call
	databases map[string]tables.Database // that the same change adds or sets, by name in lower case
	warnings  []string
}

func newVerifyCheck(c *call) *verifyCheck {
	return &verifyCheck{call: c, databases: map[string]tables.Database{}}
}

// findPlanned returns a database as it is after the change, and the address of its active copy.
func (c *verifyCheck) findPlanned(name string) (d tables.Database, server string, exists bool) {
	if d, exists = c.databases[strings.ToLower(name)]; !exists {
		d, exists = c.v.Database(name)
	}
	if x := d.ActiveCopy(); x != nil {
		server = x.Addr
	}
	return d, server, exists
}

// checkDomain returns an error if the domain will be verified and its server cannot be asked. It asks
// only if the domain was not verified before, or gets another server.
func (c *verifyCheck) checkDomain(d api.Domain) error {
	verify, server := d.Verify, d.NextHop
	if d.Kind == directory.Accepted {
		var database tables.Database
		database, server, _ = c.findPlanned(d.Database)
		verify = verify || database.Verify
	}
	old, _ := c.v.Domain(d.Key())
	wasChecked := old.Verify && old.Database == d.Database && old.NextHop == d.NextHop
	if !verify || wasChecked {
		return nil
	}
	return c.askServer(server, d)
}

func (c *verifyCheck) askServer(server string, d api.Domain) error {
	if d.Name == directory.DefaultRoute { // it does not inherit Verify from its database
		return nil
	}
	if err := c.refuseOnWitness("does not connect to mailbox servers"); err != nil {
		return err
	}

	if err := c.Recipients.Check(c.ctx, server, directory.DomainKey(d.Name)); err != nil {
		return api.Conflictf("domain %s: no changes made: %v", d.Name, err)
	}

	// An accepted domain never refuses postmaster at RCPT (RFC 5321 §4.5.1), so that address must lead to a mailbox.
	postmaster := "postmaster@" + d.Key()
	_, isMailbox := c.v.Mailbox(postmaster)
	_, isGroup := c.v.Group(postmaster, directory.CurrentVersion)
	isUnlisted := d.Kind == directory.Accepted && !isMailbox && !isGroup
	if isUnlisted && c.Recipients.IsUnknown(c.ctx, server, postmaster) {
		c.warnings = append(c.warnings, "the mailbox server does not "+
			"recognize "+postmaster+"; mail to it will be accepted and then bounced "+
			"unless you forward it: "+mail.ShellCommand("mailraft directory group add", postmaster, "--member", "ADDRESS"))
	}
	return nil
}

// checkDatabase notes that the change turns the database old into next. If that switches verification on, it
// checks the server for each domain of the database that was not verified yet.
func (c *verifyCheck) checkDatabase(old, next tables.Database) error {
	c.databases[strings.ToLower(next.Name)] = next
	_, server, _ := c.findPlanned(next.Name)
	startsVerifying := next.Verify && !old.Verify
	for x := range c.v.Domains() {
		if startsVerifying && !x.Verify && x.Database == next.Name {
			if err := c.askServer(server, x); err != nil {
				return err
			}
		}
	}
	return nil
}

func formatSettings(d tables.Database) string {
	var words []string
	if d.Verify {
		words = append(words, "verify")
	}
	if d.TestMailbox != "" {
		words = append(words, "test-mailbox="+d.TestMailbox)
	}
	return strings.Join(words, " ")
}

// describeAnswers returns the last answer of the mailbox server about a recipient, or nil if it is not asked.
func (c *call) describeAnswers(address string) *api.ServerAnswers {
	a, err := mail.ParseAddress(address)
	if err != nil {
		return nil
	}
	if _, asked := directory.FindUnlisted(c.v, a); !asked {
		return nil
	}
	known, _ := c.v.KnownRecipient(directory.RecipientKey(a))
	answers := &api.ServerAnswers{
		Since:    known.Since,
		Accepted: known.Accepted,
		Refused:  known.Refused,
		Refusal:  known.Reply,
	}
	answers.Last, answers.LastTime = c.Recipients.LastAnswer(a)
	return answers
}

// planForgetting discards the remembered answers of mailbox servers about recipients.
func planForgetting(p *plan, order api.RecipientsOrder) error {
	if len(order.Addresses) == 0 || len(order.Addresses) > command.RecipientsPerRow {
		return api.BadRequestf("want 1 to %d addresses", command.RecipientsPerRow)
	}
	for _, text := range order.Addresses {
		a, err := mail.ParseAddress(text)
		if err != nil {
			return api.BadRequestf("%q is not a valid address", text)
		}
		if _, asked := directory.FindUnlisted(p.v, a); !asked {
			return api.Conflictf("%s is not verified against a mailbox server; see: %s",
				text, mail.ShellCommand("mailraft directory resolve", text))
		}
		p.add(newItem(ops.Recipient, text, ops.Forget))
	}
	p.addStep(command.KindRecipients, command.RecipientAnswers{Forget: order.Addresses, By: order.By, Reason: order.Reason})
	return nil
}
