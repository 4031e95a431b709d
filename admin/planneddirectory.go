package admin

import (
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/internal/mail/ops"
)

// plannedDirectory is the directory as it would be after a plan, so that addresses can be resolved before anything is
// changed. It implements directory.Lookup.
type plannedDirectory struct {
	present   directory.Lookup
	domains   map[string]api.Domain        // all domains by their key
	mailboxes map[string]*api.Mailbox      // changed mailboxes by each of their keys; nil for a removed address
	groups    map[string]*api.AddressGroup // changed groups by their key; nil for a removed group
}

func (d *directoryPlan) newPlannedDirectory() *plannedDirectory {
	p := &plannedDirectory{
		present:   d.v,
		domains:   d.listPlannedDomains(),
		mailboxes: map[string]*api.Mailbox{},
		groups:    map[string]*api.AddressGroup{},
	}

	// Remove the old addresses first, because an address may move from one object to another.
	var written command.Directory
	for _, c := range d.changes {
		if !isChange(c.item) {
			continue
		}
		c.write(&written)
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

// listPlannedDomains returns the domains after the plan by their key. As in the state, a domain inherits Verify from its database.
func (d *directoryPlan) listPlannedDomains() map[string]api.Domain {
	domains := map[string]api.Domain{}
	for x := range d.v.Domains() {
		domains[x.Key()] = x
	}
	for _, x := range d.domains.Domains {
		domains[x.Key()] = x
	}
	for _, n := range d.domains.Remove {
		delete(domains, directory.DomainKey(n.Name))
	}

	for key, x := range domains {
		database, _, _ := d.verifyCheck.findPlanned(x.Database)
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
		return p.present.Mailbox(key)
	case m == nil:
		return api.Mailbox{}, false
	default:
		return *m, true
	}
}

// Group implements directory.Lookup.
func (p *plannedDirectory) Group(key string, version uint64) (api.AddressGroup, bool) {
	switch g, isChanged := p.groups[key]; {
	case !isChanged:
		return p.present.Group(key, version)
	case g == nil:
		return api.AddressGroup{}, false
	default:
		return *g, true
	}
}
