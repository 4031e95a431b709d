package directory

import (
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/phrase"
)

// This file checks that recipient verification will work before it's enabled.
//
// A domain is verified if Verify is set on it or on its mailbox database. The
// server to ask depends on the kind of domain. For an accepted domain, it's the
// database's active copy. For a relay domain, it's the next hop.

// verifyCheck validates a change that enables recipient verification. It
// rejects the change if the mailbox server can't tell a real recipient from a
// made-up one, which would make verification useless.
type verifyCheck struct {
	view      *tables.View
	verifier  Verifier
	databases map[string]tables.Database // added or modified by the same change, by lowercase name
	// The caller adds these warnings to the plan.
	warnings []string
}

// plannedDatabase returns the named database as it will be after the change,
// along with the address of its active copy, or "" if it has none.
func (c *verifyCheck) plannedDatabase(name string) (d tables.Database, server directory.Addr, exists bool) {
	if d, exists = c.databases[strings.ToLower(name)]; !exists {
		d, exists = c.view.SharedDatabase(name)
	}
	if x := d.ActiveCopy(); x != nil {
		server = x.Addr
	}
	return d, server, exists
}

// checkDomain returns a problem if d will be verified but its server isn't
// suitable. It skips the probe if the domain is already verified and isn't
// moving to another database or next hop.
func (c *verifyCheck) checkDomain(d api.Domain) *api.Problem {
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

// probeServer returns a problem unless server can verify recipients in d. An
// empty server, as for a database with no active copy, fails the probe.
func (c *verifyCheck) probeServer(server directory.Addr, d api.Domain) *api.Problem {
	if d.Name == directory.DefaultRoute { // the catch-all for unlisted domains is never verified, even if its database is
		return nil
	}
	if problem := c.verifier.Check(server, d); problem != nil {
		return problem
	}

	// We always accept postmaster at RCPT for an accepted domain (RFC 5321
	// §4.5.1), so warn if that mail would have nowhere to go.
	postmaster := "postmaster@" + d.Key()
	_, isMailbox := c.view.Mailbox(postmaster)
	_, isGroup := c.view.Group(postmaster, directory.CurrentVersion)
	isUnlisted := d.Kind == directory.Accepted && !isMailbox && !isGroup
	if isUnlisted && c.verifier.IsUnknown(server, postmaster) {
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
