package directory

import (
	"mailraft/admin/api"
	"mailraft/admin/planning"
	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/internal/mail/ops"
)

// plannedDirectory overlays a plan's changes on the current directory, so that
// we can see how addresses would resolve before committing anything. It
// implements directory.Lookup.
type plannedDirectory struct {
	current   directory.Lookup
	domains   map[string]api.Domain        // all domains, by key
	mailboxes map[string]*api.Mailbox      // changed mailboxes, under each of their keys; nil value if removed
	groups    map[string]*api.AddressGroup // changed groups, by key; nil value if removed
}

// newPlannedDirectory returns the directory as it will be once d is committed.
func (d *draft) newPlannedDirectory() *plannedDirectory {
	p := &plannedDirectory{
		current:   d.view,
		domains:   d.plannedDomains(),
		mailboxes: map[string]*api.Mailbox{},
		groups:    map[string]*api.AddressGroup{},
	}

	// Mark each changed object's old addresses (c.before) as removed, and
	// collect the new versions of the objects in written, a command that we
	// never propose. Their addresses are only added afterward, because an
	// address can move from one object to another and a later removal would
	// wipe it out.
	var written command.Directory
	for _, c := range d.addressChanges {
		if !planning.IsChange(c.item) {
			continue
		}
		// A removal adds nothing to written.Mailboxes or written.Groups.
		c.appendTo(&written)
		for _, key := range c.before {
			if c.item.Kind == ops.Group {
				p.groups[key] = nil
			} else {
				p.mailboxes[key] = nil
			}
		}
	}

	for _, m := range written.Mailboxes {
		for _, key := range m.Keys() {
			p.mailboxes[key] = &m
		}
	}
	for _, g := range written.Groups {
		p.groups[g.Key()] = &g
	}
	return p
}

// plannedDomains returns all domains that will exist after the plan is
// committed, by key.
//
// As in the replicated state, a domain inherits Verify from its mailbox
// database. The exception is the default route.
func (d *draft) plannedDomains() map[string]api.Domain {
	domains := map[string]api.Domain{}
	for x := range d.view.Domains() {
		domains[x.Key()] = x
	}
	for _, x := range d.domainChanges.Domains {
		domains[x.Key()] = x
	}
	for _, n := range d.domainChanges.Remove {
		delete(domains, directory.DomainKey(n.Name))
	}

	for key, x := range domains {
		// The same plan may also add or modify the database, so use its planned
		// version. If it won't exist, we get the zero value and nothing is
		// inherited.
		database, _, _ := d.verifyCheck.plannedDatabase(x.Database)
		if database.Verify && key != directory.DefaultRoute {
			x.Verify = true
			domains[key] = x
		}
	}
	return domains
}

// Domain implements directory.Lookup.
func (p *plannedDirectory) Domain(key string) (api.Domain, bool) {
	x, exists := p.domains[key]
	return x, exists
}

// Mailbox implements directory.Lookup.
func (p *plannedDirectory) Mailbox(key string) (api.Mailbox, bool) {
	switch m, isChanged := p.mailboxes[key]; {
	case !isChanged:
		return p.current.Mailbox(key)
	case m == nil:
		return api.Mailbox{}, false
	default:
		return *m, true
	}
}

// Group implements directory.Lookup. A group that the plan changes only has its
// planned version, so version is ignored for it.
func (p *plannedDirectory) Group(key string, version uint64) (api.AddressGroup, bool) {
	switch g, isChanged := p.groups[key]; {
	case !isChanged:
		return p.current.Group(key, version)
	case g == nil:
		return api.AddressGroup{}, false
	default:
		return *g, true
	}
}
