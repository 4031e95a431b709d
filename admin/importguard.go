package admin

import (
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/internal/mail/ops"
)

// A timer or a pipeline imports whatever file it finds: an empty one, an old one, or that of another boundary. Users then
// get 550, or their mail goes to the wrong server. This file makes such an import ask for "force".
//
// A file can cut off an address in many ways: through its mailbox, a group, its domain, or a setting of a database. So the
// guard does not judge single changes. It resolves each address before and after the import, and compares the results.

const (
	// harmedMax is the percentage of addresses that an import can remove or move without "force". If there
	// are more, the file is probably wrong.
	harmedMax = 5

	// everydayMax is how many addresses an import can remove or move on a small site, where one address exceeds harmedMax.
	// An administrator who needs "force" for everyday changes would put it into the timer.
	everydayMax = 3
)

// guardImport requires "force" if an import removes or moves many addresses.
func (d *directoryPlan) guardImport() {
	if len(d.problems) > 0 {
		return // the import is refused anyway, and invalid objects cannot be resolved
	}
	after := d.newPlannedDirectory()
	d.guardUnlisted(after)

	// An empty file must be noticed even if other sources have added most addresses of the directory. A list
	// may have been read while it was written, so even a few missing addresses are no everyday change there.
	if n := len(d.removed); n > 0 {
		own, origin := d.countOwnAddresses()
		isList := d.source != ""
		if isLargeShare(n, own) && (isList || !isEveryday(n, own)) {
			d.refuseHarm("removes", d.removed, own, origin)
			return
		}
	}

	known := d.listKnownAddresses(after)
	harmed := slices.Concat(d.removed, d.findMoved(known, after))
	slices.Sort(harmed)
	harmed = slices.Compact(harmed)
	if isLargeShare(len(harmed), len(known)) && !isEveryday(len(harmed), len(known)) {
		d.refuseHarm("removes or moves", harmed, len(known), "in the directory")
	}
}

func isLargeShare(harmed, total int) bool { return harmed*100 > total*harmedMax }

// isEveryday reports whether only a few addresses are harmed, and less than half of all.
func isEveryday(harmed, total int) bool { return harmed <= everydayMax && 2*harmed < total }

// refuseHarm requires "force", and names some of the harmed addresses.
func (d *directoryPlan) refuseHarm(verb string, harmed []string, total int, origin string) {
	examples := strings.Join(harmed[:min(len(harmed), 3)], ", ")
	d.requireForce(ops.Import, d.source, "the import %s %d of the %d addresses %s (more than %d%%), including %s",
		verb, len(harmed), total, origin, harmedMax, examples)
}

// countOwnAddresses returns the number of addresses that the import is responsible for, and words that describe them.
func (d *directoryPlan) countOwnAddresses() (n int, origin string) {
	if d.source != "" {
		return d.countImported(d.source), "imported from " + d.source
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

// findMoved returns the keys among known whose mail no longer reaches any of its present destinations.
func (d *directoryPlan) findMoved(known []string, after *plannedDirectory) (moved []string) {
	changedDomains := map[string]bool{}
	for _, x := range d.domains.Domains {
		changedDomains[x.Key()] = true
	}
	for _, n := range d.domains.Remove {
		changedDomains[directory.DomainKey(n.Name)] = true
	}

	for _, key := range known {
		_, changesMailbox := after.mailboxes[key]
		_, changesGroup := after.groups[key]
		isAffected := changesMailbox || changesGroup || changedDomains[key[strings.LastIndexByte(key, '@')+1:]]
		if isAffected && directory.IsMoved(d.v, after, key) {
			moved = append(moved, key)
		}
	}
	return moved
}

// listKnownAddresses returns the sorted keys of the addresses that are known to get mail before the import: those of
// mailboxes, aliases and groups, and those of unlisted users whose mailboxes the import lists for the first time.
func (d *directoryPlan) listKnownAddresses(after *plannedDirectory) []string {
	keys := slices.AppendSeq(slices.Collect(d.v.MailboxKeys()), d.v.GroupKeys())

	for key, m := range after.mailboxes {
		if m == nil || m.Key() != key {
			continue // a new alias, like a new group, is meant to lead to another person
		}
		// A catch-all and the default route get mail for any address, so they do not show that the user exists.
		old, isDirect := directory.ResolveOne(d.v, key)
		if isDirect && (old.Kind == directory.ToMailbox || old.Listed) {
			keys = append(keys, key)
		}
	}

	slices.Sort(keys)
	return slices.Compact(keys)
}

// guardUnlisted requires "force" if a domain gets mail for addresses that the directory does not list, and the import
// refuses or moves that mail. These addresses cannot be counted, and may be those of all users. A catch-all gets no mail of
// users, so the import may give it to another mailbox.
func (d *directoryPlan) guardUnlisted(after *plannedDirectory) {
	for x := range d.v.Domains() {
		unlisted := directory.Wildcard + "@" + x.Key()
		if x.Name == directory.DefaultRoute {
			unlisted = directory.Wildcard + "@unlisted.invalid"
		}

		keepsCatchAll := hasLocalCatchAll(after, unlisted) && len(resolveCatchAll(d.v, unlisted)) > 0
		isIntended := keepsCatchAll || slices.Contains(d.newLists, x.Key())
		if !isIntended && directory.IsMoved(d.v, after, unlisted) {
			d.requireForce(ops.Domain, x.Name,
				"domain %s: mail for any address not in the directory would be rejected or routed elsewhere", x.Name)
		}
	}
}

// resolveCatchAll returns the first destinations of the catch-all that gets the mail for an unlisted address, if there is one.
func resolveCatchAll(l directory.Lookup, unlisted string) []directory.Resolved {
	const relay, limit = true, 1000
	found, _ := directory.Resolve(l, []string{unlisted}, relay, limit)
	return slices.DeleteFunc(found, func(r directory.Resolved) bool { return len(r.Via) == 0 })
}

// hasLocalCatchAll reports whether a catch-all puts the mail for an unlisted address into a mailbox of this boundary.
func hasLocalCatchAll(l directory.Lookup, unlisted string) bool {
	return slices.ContainsFunc(resolveCatchAll(l, unlisted), func(r directory.Resolved) bool { return r.Kind == directory.ToMailbox })
}

// guardCopies requires "force" if the import puts another server in the place of a copy, under the same name or a new one.
// A passive copy counts like the active one, because the next failover would send all mail of the database there.
// The removal of the last copy of some mailboxes needs "force" too.
func (d *directoryPlan) guardCopies(put command.DatabaseChange) {
	present, _ := d.v.Database(put.Name)
	for _, name := range put.RemoveCopies {
		if u := present.ReplicationOf(name).Unreplicated; u != nil {
			d.requireForce(ops.Copy, present.Name+"/"+name, "database %s: %s", present.Name, api.DescribeUnreplicated(u))
		}
	}

	for _, c := range put.Copies {
		old := present.Copy(c.Name)
		if old == nil && len(put.RemoveCopies) > 0 {
			old = present.Copy(put.RemoveCopies[0])
		}

		if old != nil && old.Addr != c.Addr {
			d.requireForce(ops.Copy, present.Name+"/"+c.Name,
				"copy %s of %s: while it is active, all mail for the database would go to %s instead of %s",
				c.Name, present.Name, c.Addr, old.Addr)
		}
	}
}
