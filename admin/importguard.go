package admin

import (
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/directory"
	"mailraft/internal/mail/ops"
)

// A timer or a pipeline imports whatever file it finds: an empty one, an old one, or that of another boundary. Users then
// get 550, or their mail goes to the wrong server. This file makes such an import ask for "force".
//
// A file can cut off an address in many ways: through its mailbox, a group, its domain, or a setting of a database. So the
// guard does not judge single changes. It resolves each address before and after the import, and compares the results.

// harmedMax is the percentage of addresses that an import can remove or move without "force". If there
// are more, the file is probably wrong.
const harmedMax = 5

// guardImport requires "force" if an import removes or moves many addresses.
func (d *directoryPlan) guardImport() {
	if len(d.problems) > 0 {
		return // the import is refused anyway, and invalid objects cannot be resolved
	}
	after := d.newPlannedDirectory()
	d.guardUnlisted(after)

	// An empty file must be noticed even if other sources have added most addresses of the directory.
	if len(d.removed) > 0 {
		own, origin := d.countOwnAddresses()
		if d.limitHarm("removes", d.removed, own, origin) {
			return
		}
	}

	harmed := slices.Concat(d.removed, d.findMoved(after))
	if len(harmed) > 0 {
		slices.Sort(harmed)
		d.limitHarm("removes or moves", slices.Compact(harmed), len(d.listAddresses()), "in the directory")
	}
}

// limitHarm requires "force" if the harmed addresses are more than harmedMax percent of total, and reports whether they are.
func (d *directoryPlan) limitHarm(verb string, harmed []string, total int, origin string) bool {
	if len(harmed)*100 <= total*harmedMax {
		return false
	}

	examples := strings.Join(harmed[:min(len(harmed), 3)], ", ")
	d.requireForce(ops.Import, d.source, "it %s %d of the %d addresses %s, which is more than %d %%, such as %s",
		verb, len(harmed), total, origin, harmedMax, examples)
	return true
}

// countOwnAddresses returns the number of addresses that the import is responsible for, and words that describe them.
func (d *directoryPlan) countOwnAddresses() (n int, origin string) {
	if d.source != "" {
		return d.countImported(d.source), "that come from " + d.source
	}

	// A file with settings is responsible for the objects that were made by hand, and for those that it names.
	own := map[string]bool{}
	for _, c := range d.changes {
		for _, key := range c.before {
			own[key] = true
		}
	}
	for m := range uniqueMailboxes(d.v) {
		for _, key := range m.Keys() {
			if m.IsByHand() {
				own[key] = true
			}
		}
	}
	for g := range d.v.Groups() {
		if len(g.Sources) == 0 {
			own[g.Key()] = true
		}
	}
	return len(own), "in the settings"
}

// findMoved returns the keys of the listed addresses whose mail no longer reaches any of its present destinations.
func (d *directoryPlan) findMoved(after *plannedDirectory) (moved []string) {
	changedDomains := map[string]bool{}
	for _, x := range d.domains.Domains {
		changedDomains[x.Key()] = true
	}
	for _, n := range d.domains.Remove {
		changedDomains[directory.DomainKey(n.Name)] = true
	}

	for _, key := range d.listAddresses() {
		_, changesMailbox := after.mailboxes[key]
		_, changesGroup := after.groups[key]
		isAffected := changesMailbox || changesGroup || changedDomains[key[strings.LastIndexByte(key, '@')+1:]]
		if isAffected && directory.IsMoved(d.v, after, key) {
			moved = append(moved, key)
		}
	}
	return moved
}

// listAddresses returns the sorted keys of the addresses that mailboxes, aliases and groups have before the import.
func (d *directoryPlan) listAddresses() []string {
	keys := slices.AppendSeq(slices.Collect(d.v.MailboxKeys()), d.v.GroupKeys())
	slices.Sort(keys)
	return slices.Compact(keys)
}

// guardUnlisted requires "force" if a domain gets mail for addresses that the directory does not list, and the import
// refuses or moves that mail. These addresses cannot be counted, and may be those of all users.
func (d *directoryPlan) guardUnlisted(after *plannedDirectory) {
	for x := range d.v.Domains() {
		unlisted := directory.Wildcard + "@" + x.Key()
		if x.Name == directory.DefaultRoute {
			unlisted = directory.Wildcard + "@unlisted.invalid"
		}

		isIntended := slices.Contains(d.newLists, x.Key())
		if !isIntended && directory.IsMoved(d.v, after, unlisted) {
			d.requireForce(ops.Domain, x.Name,
				"domain %s: mail for all addresses that the directory does not list would be refused, or go to another place", x.Name)
		}
	}
}

// guardActiveCopy requires "force" if the import gives the active copy of a database another address.
func (d *directoryPlan) guardActiveCopy(x api.DocumentDatabase) {
	present, _ := d.v.Database(x.Name)
	for _, c := range x.Copies {
		old := present.Copy(c.Name)
		if old != nil && old.Name == present.Active && old.Addr != c.Addr {
			d.requireForce(ops.Copy, present.Name+"/"+c.Name,
				"copy %s of %s is active, and all mail of the database would go to %s instead of %s",
				c.Name, present.Name, c.Addr, old.Addr)
		}
	}
}
