package directory

import (
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// This file guards against importing the wrong file. A timer or pipeline will
// import whatever it finds, even if the file is empty, outdated or meant for
// another cluster. Users' mail would then be rejected with 550 or sent to the
// wrong server, so suspicious imports require "force". The guards call
// requireForce to record each reason, and the import is rejected later unless
// it's forced. guardUnlisted applies to single commands too.
//
// An import can break an address through its mailbox, a group, its domain or
// its database's Verify setting. Rather than evaluating each kind of change, we
// resolve addresses before and after the import and compare the results. An
// address has "moved" if its mail would no longer reach any of its old
// destinations. Resolving identifies a database but not its servers, so
// guardCopies checks separately for changes to those.
//
// d.view is the state before the import. The file being imported is either the
// cluster's settings or, if Options.Source is set, an address list from another
// system.

const (
	// maxAffectedPercent is the percentage of addresses that an import can
	// remove or move without "force". Beyond that, the file is probably wrong.
	maxAffectedPercent = 5

	// maxRoutineChanges is how many addresses an import can remove or move on a
	// site so small that even one exceeds maxAffectedPercent. If routine
	// changes needed "force", administrators would just add it to the timer.
	maxRoutineChanges = 3
)

// guardImport requires "force" if the import removes or moves too many
// addresses. It must run after checkAddresses, which sets d.removedKeys.
func (d *draft) guardImport(after *plannedDirectory) {
	// A recipient list may name every alias, so an empty alias table would turn
	// them all into mailboxes. That does as much harm as removing them.
	removed := slices.Concat(d.removedKeys, d.restoredKeys)
	d.guardSkipped(removed)

	// First compare the removals with the number of addresses that this import
	// manages. That catches an empty file even if most of the directory came
	// from other sources. An address list gets no allowance for routine
	// changes, because we may have read it while it was still being written.
	if n := len(removed); n > 0 {
		own, origin := d.countOwnAddresses()
		isList := d.opts.Source.Name != ""
		if isLargeShare(n, own) && (isList || !isRoutine(n, own)) {
			d.requireForceForMassChange("removes", removed, own, origin)
			return
		}
	}

	// Then compare the removals and moves together with the whole directory.
	known := d.knownAddresses(after)
	affected := slices.Concat(removed, d.movedAddresses(known, after))
	slices.Sort(affected)
	affected = slices.Compact(affected)
	if isLargeShare(len(affected), len(known)) && !isRoutine(len(affected), len(known)) {
		d.requireForceForMassChange("removes or moves", affected, len(known), "in the directory")
	}
}

func isLargeShare(affected, total int) bool { return affected*100 > total*maxAffectedPercent }

// isRoutine reports whether only a few addresses are affected, and fewer than
// half of the total.
func isRoutine(affected, total int) bool { return affected <= maxRoutineChanges && 2*affected < total }

func (d *draft) requireForceForMassChange(verb string, affected []string, total int, origin string) {
	examples := strings.Join(affected[:min(len(affected), 3)], ", ")
	d.requireForce(ops.Import, d.opts.Source.Name, "the import %s %d of the %d addresses %s (more than %d%%), including %s",
		verb, len(affected), total, origin, maxAffectedPercent, examples)
}

// countOwnAddresses returns the number of addresses that the import manages,
// and a phrase describing them for use in an error.
func (d *draft) countOwnAddresses() (n int, origin string) {
	if d.opts.Source.Name != "" {
		return CountImported(d.view, d.opts.Source.Name), "imported from " + d.opts.Source.Name
	}

	// A settings file manages the objects it lists and all manually created
	// ones. d.addressChanges has an entry for each mailbox or group that it
	// lists or removes, and c.before holds that object's current address keys.
	own := map[string]bool{}
	for _, c := range d.addressChanges {
		for _, key := range c.before {
			own[key] = true
		}
	}
	for m := range view.Mailboxes(d.view) {
		for _, key := range m.Keys() {
			if m.IsManual() {
				own[key] = true
			}
		}
	}
	for g := range d.view.Groups() {
		if len(g.Sources) == 0 {
			own[g.Key()] = true
		}
	}
	return len(own), "in the settings"
}

// movedAddresses returns the keys in known whose mail would no longer reach any
// of its current destinations.
func (d *draft) movedAddresses(known []string, after *plannedDirectory) (moved []string) {
	// Only resolve addresses whose own mailbox, group or domain the import
	// writes or removes. after.mailboxes and after.groups hold just those
	// objects, by key, with nil for a removal.
	for _, key := range known {
		_, changesMailbox := after.mailboxes[key]
		_, changesGroup := after.groups[key]
		isAffected := changesMailbox || changesGroup || d.changesDomain(key)
		if isAffected && d.isMoved(after, key) {
			moved = append(moved, key)
		}
	}
	return moved
}

// isMoved reports whether mail for address would no longer reach any of its
// current destinations. See also Options.AllowNextHopChanges.
func (d *draft) isMoved(after *plannedDirectory, address string) bool {
	if d.opts.AllowNextHopChanges {
		return directory.IsMoved(withPlannedHops{Lookup: d.view, planned: after}, after, address)
	}
	return directory.IsMoved(d.view, after, address)
}

// withPlannedHops is a directory whose relay domains already have their planned
// next hops.
type withPlannedHops struct {
	directory.Lookup
	planned *plannedDirectory
}

// Domain implements directory.Lookup.
func (l withPlannedHops) Domain(key string) (api.Domain, bool) {
	x, exists := l.Lookup.Domain(key)
	if next, _ := l.planned.Domain(key); x.IsRelayed() && next.IsRelayed() {
		x.NextHop = next.NextHop
	}
	return x, exists
}

// knownAddresses returns the sorted keys of the addresses known to receive mail
// before the import. Besides existing mailboxes, aliases and groups, this
// includes users who already receive mail but whose mailboxes the import lists
// for the first time.
func (d *draft) knownAddresses(after *plannedDirectory) []string {
	keys := slices.AppendSeq(slices.Collect(d.view.MailboxKeys()), d.view.GroupKeys())

	// Go through the mailboxes that the import changes. Each appears under all
	// of its keys.
	for key, m := range after.mailboxes {
		if m == nil || m.Key() != key {
			continue // removed, or an alias; like a new group, a new alias is supposed to redirect mail
		}
		// The user already receives mail if the address goes to a database, or
		// is relayed by its own domain's route. A catch-all or the default
		// route accepts any address, so neither is evidence that the user
		// exists. isSingleRecipient is false for groups, which include
		// catch-alls.
		old, isSingleRecipient := directory.ResolveOne(d.view, key)
		if isSingleRecipient && (old.Kind == directory.ToMailbox || old.HasDomainRoute) {
			keys = append(keys, key)
		}
	}

	slices.Sort(keys)
	return slices.Compact(keys)
}

// guardSkipped requires "force" to remove an address that is still in the file.
// That happens when its entry is skipped, for example because the user has set
// up forwarding that we can't import. Keeping the old entry instead would
// silently ignore the forwarding, or leave a newly restricted group open.
func (d *draft) guardSkipped(removed []string) {
	keys := slices.DeleteFunc(slices.Clone(removed), func(key string) bool { return !d.listedKeys[key] })
	if len(keys) == 0 {
		return
	}
	slices.Sort(keys)
	names := mail.Truncate(strings.Join(slices.Compact(keys), ", "), maxNameListBytes)
	d.requireForce(ops.Import, d.opts.Source.Name,
		"the import would remove %s because of skipped entries; to keep receiving their mail, change those entries, "+
			"or add the addresses by hand after forcing the import", names)
}

// guardUnlisted requires "force" if a domain accepts mail for addresses not in
// the directory and the plan would reject or reroute that mail. We can't count
// those addresses, and they might include every user.
func (d *draft) guardUnlisted(after *plannedDirectory) {
	domains := slices.Collect(d.view.Domains())
	// A default route to a database serves the users of every unlisted domain,
	// and adding one of those domains overrides it.
	if route, _ := d.view.Domain(directory.DefaultRoute); route.Kind == api.Accepted {
		for _, x := range d.domainChanges.Domains {
			if _, exists := d.view.Domain(x.Key()); !exists {
				domains = append(domains, x)
			}
		}
	}

	for _, x := range domains {
		// Resolve a made-up address that stands for all of the domain's
		// unlisted ones. For the default route, the domain is made up too.
		unlisted := directory.Wildcard + "@" + x.Key()
		if x.Name == directory.DefaultRoute {
			unlisted = directory.Wildcard + "@unlisted.invalid"
		}
		if d.isMoved(after, unlisted) && !d.intendsToMove(x, unlisted, after) {
			d.requireForce(ops.Domain, x.Name,
				"domain %s: mail for any address not in the directory would be rejected or routed elsewhere", x.Name)
		}
	}
}

// intendsToMove reports whether the plan clearly means to change what happens to
// mail for unlisted, which stands for the unlisted addresses in domain x.
func (d *draft) intendsToMove(x api.Domain, unlisted string, after *plannedDirectory) bool {
	resolved, isSingle := directory.ResolveOne(after, unlisted)
	if x.Kind == api.Outgoing && resolved.Kind == directory.ToRelay { // it's someone else's mail, and still has a way out
		return true
	}

	hadCatchAll := len(resolveCatchAll(d.view, unlisted)) > 0
	if !d.opts.AllowRerouting {
		// A catch-all may move to another mailbox, since it doesn't receive real
		// users' mail.
		return hadCatchAll && hasCatchAllToMailbox(after, unlisted) || slices.Contains(d.newlyRestrictedDomains, x.Key())
	}

	// Each address must still reach its own user.
	next, remains := after.Domain(x.Key())
	switch {
	case !remains:
		return false
	case x.Name == directory.DefaultRoute: // one kind carries outgoing mail, and the other incoming
		return next.Kind == x.Kind
	case !isSingle:
		return hadCatchAll
	}
	return resolved.Kind != directory.Failed
}

// resolveCatchAll returns up to 1000 destinations of the catch-all for an
// unlisted address. The result is empty if there's no catch-all. A catch-all is
// a group, so its destinations are the ones with a group in Via.
func resolveCatchAll(l directory.Lookup, unlisted string) []directory.Resolved {
	const mayRelay, limit = true, 1000
	found, _ := directory.Resolve(l, []string{unlisted}, mayRelay, limit)
	return slices.DeleteFunc(found, func(r directory.Resolved) bool { return len(r.Via) == 0 })
}

func hasCatchAllToMailbox(l directory.Lookup, unlisted string) bool {
	return slices.ContainsFunc(resolveCatchAll(l, unlisted), func(r directory.Resolved) bool { return r.Kind == directory.ToMailbox })
}

// guardCopies requires "force" if put replaces a copy with a different server,
// whether or not the copy's name changes. This applies to passive copies too,
// since the next failover would send all of the database's mail there. It also
// requires "force" to abandon mailboxes that only one copy has.
func (d *draft) guardCopies(put command.DatabaseChange) {
	current, _ := d.view.Database(put.Name)
	for _, u := range abandonedMailboxes(current, put) {
		d.requireForce(ops.Copy, current.Name+"/"+u.Copy, "database %s: %s", current.Name, api.DescribeUnreplicated(u))
	}

	for _, c := range put.Copies {
		old := current.Copy(c.Name)
		// Treat adding a copy while removing others as replacing the first of them.
		if old == nil && len(put.RemoveCopies) > 0 {
			old = current.Copy(put.RemoveCopies[0])
		}

		if old != nil && old.Addr != c.Addr {
			d.requireForce(ops.Copy, current.Name+"/"+c.Name,
				"copy %s of %s: while it is active, all mail for the database would go to %s instead of %s",
				c.Name, current.Name, c.Addr, old.Addr)
		}
	}
}
