package admin

import (
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/internal/phrase"
)

// This file administers recipient verification. In a verified domain, members
// ask the mailbox server about any recipient that isn't in the directory, and
// cache its reply. The code here checks that verification will work before it's
// enabled, and shows and flushes the cached replies.
//
// A domain is verified if Verify is set on it or on its mailbox database. The
// server to ask depends on the kind of domain. For an accepted domain, it's the
// database's active copy. For a relay domain, it's the next hop.

// verifyCheck validates a change that enables recipient verification. It
// rejects the change if the mailbox server can't tell a real recipient from a
// made-up one, which would make verification useless.
type verifyCheck struct {
	*call
	databases map[string]tables.Database // added or modified by the same change, by lowercase name
	// The caller adds these warnings to the plan.
	warnings []string
}

func newVerifyCheck(c *call) *verifyCheck {
	return &verifyCheck{call: c, databases: map[string]tables.Database{}}
}

// plannedDatabase returns the named database as it will be after the change,
// along with the address of its active copy, or "" if it has none.
func (c *verifyCheck) plannedDatabase(name string) (d tables.Database, server string, exists bool) {
	if d, exists = c.databases[strings.ToLower(name)]; !exists {
		d, exists = c.view.Database(name)
	}
	if x := d.ActiveCopy(); x != nil {
		server = x.Addr
	}
	return d, server, exists
}

// checkDomain returns an error if d will be verified but its server isn't
// suitable. It skips the probe if the domain is already verified and isn't
// moving to another database or next hop.
func (c *verifyCheck) checkDomain(d api.Domain) error {
	verify, server := d.Verify, d.NextHop
	if d.Kind == directory.Accepted {
		var database tables.Database
		database, server, _ = c.plannedDatabase(d.Database)
		verify = verify || database.Verify
	}
	// Unlike d.Verify, old.Verify includes the database's setting, because
	// Domain merges the two.
	old, _ := c.view.Domain(d.Key())
	wasChecked := old.Verify && old.Database == d.Database && old.NextHop == d.NextHop
	if !verify || wasChecked {
		return nil
	}
	return c.probeServer(server, d)
}

// probeServer returns an error unless server can verify recipients in d. An
// empty server, as for a database with no active copy, fails the probe. This
// member connects to the server itself, so it can't be a witness.
func (c *verifyCheck) probeServer(server string, d api.Domain) error {
	if d.Name == directory.DefaultRoute { // the catch-all for unlisted domains is never verified, even if its database is
		return nil
	}
	if err := c.rejectOnWitness("does not connect to mailbox servers"); err != nil {
		return err
	}

	if err := c.Recipients.Check(c.ctx, server, directory.DomainKey(d.Name)); err != nil {
		return api.Conflictf("domain %s: no changes made: %v", d.Name, err)
	}

	// We always accept postmaster at RCPT for an accepted domain (RFC 5321
	// §4.5.1), so warn if that mail would have nowhere to go.
	postmaster := "postmaster@" + d.Key()
	_, isMailbox := c.view.Mailbox(postmaster)
	_, isGroup := c.view.Group(postmaster, directory.CurrentVersion)
	isUnlisted := d.Kind == directory.Accepted && !isMailbox && !isGroup
	if isUnlisted && c.Recipients.IsUnknown(c.ctx, server, postmaster) {
		c.warnings = append(c.warnings, "the mailbox server does not "+
			"recognize "+postmaster+"; mail to it will be accepted and then bounced "+
			"unless you forward it: "+phrase.ShellCommand("mailraft directory group add", postmaster, "--member", "ADDRESS"))
	}
	return nil
}

// recordAndCheckDatabase records that the change replaces old with next, so that later
// checks see the new settings. If the change enables verification, it probes
// the server for each of the database's domains that isn't already verified.
func (c *verifyCheck) recordAndCheckDatabase(old, next tables.Database) error {
	c.databases[strings.ToLower(next.Name)] = next
	_, server, _ := c.plannedDatabase(next.Name)
	startsVerifying := next.Verify && !old.Verify
	for x := range c.view.Domains() {
		// Domains store the database's name with its exact spelling, so == is enough.
		if startsVerifying && !x.Verify && x.Database == next.Name {
			if err := c.probeServer(server, x); err != nil {
				return err
			}
		}
	}
	return nil
}

// formatDatabaseSettings describes d's settings for the list of changes in a plan.
func formatDatabaseSettings(d tables.Database) string {
	var words []string
	if d.Verify {
		words = append(words, "verify")
	}
	if d.TestMailbox != "" {
		words = append(words, "test-mailbox="+d.TestMailbox)
	}
	return strings.Join(words, " ")
}

// mailboxServerReplies returns what's known of the mailbox server's replies about
// address. It combines the cluster's cached result with the last reply that
// this member received. It returns nil if the address is invalid or isn't
// subject to verification.
func (c *call) mailboxServerReplies(address string) *api.RecipientVerification {
	a, err := mail.ParseAddress(address)
	if err != nil {
		return nil
	}
	if _, needsVerification := directory.NeedsVerification(c.view, a); !needsVerification {
		return nil
	}
	known, _ := c.view.KnownRecipient(directory.RecipientKey(a))
	result := &api.RecipientVerification{
		Since:    known.Since,
		Accepted: known.Accepted,
		Refused:  known.RejectedSince,
		Refusal:  known.Reply,
	}
	result.Last, result.LastTime = c.Recipients.LastReply(a)
	return result
}

// planCacheFlush plans flushing the cached verification results for req.Addresses.
func planCacheFlush(p *plan, req api.RecipientsRequest) error {
	// To limit the work per log entry, the state machine would ignore any
	// further addresses.
	if len(req.Addresses) == 0 || len(req.Addresses) > command.RecipientsPerRow {
		return api.BadRequestf("want 1 to %d addresses", command.RecipientsPerRow)
	}
	for _, text := range req.Addresses {
		a, err := mail.ParseAddress(text)
		if err != nil {
			return api.BadRequestf("%q is not a valid address", text)
		}
		if _, needsVerification := directory.NeedsVerification(p.view, a); !needsVerification {
			return api.Conflictf("%s is not verified against a mailbox server; see: %s",
				text, phrase.ShellCommand("mailraft directory resolve", text))
		}
		p.addItems(newItem(ops.Recipient, text, ops.FlushCache))
	}
	p.addStep(command.KindRecipients, command.RecipientAnswers{Flush: req.Addresses, By: req.By, Reason: req.Reason})
	return nil
}
