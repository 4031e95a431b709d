package fsm

import (
	"fmt"
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail/ops"
	"mailraft/internal/phrase"
)

// This file applies an administrator's changes to the directory, and keeps
// routing unambiguous by ensuring that each address belongs to only one object.

// changeDirectory applies Directory, atomically removing and writing objects. A
// new object may reuse the address of one that the same command removes.
func changeDirectory(t *tables.Tx, c command.Directory) command.Result {
	if !t.Settings().Boundary.UsesFormat(2) {
		c.Applications, c.RemoveApplications = nil, nil
		for i := range c.Groups {
			c.Groups[i].Mailbox = nil
		}
	}
	if c.IfVersion != 0 && c.IfVersion != DirectoryVersion(t.Tables, c) {
		return command.Outdated
	}
	if err := checkObjects(t, c); err != nil {
		return command.Reject(501, "5.5.4", "%v", err)
	}

	// Before proposing a removal, the admin API searches every group for the
	// removed addresses, which would be too slow to do here. That search is
	// stale if any group has been written since.
	wasSearched := c.GroupsAsOf != 0
	if wasSearched && c.GroupsAsOf != t.Settings().Boundary.LastGroupVersion+1 {
		return command.Reject(451, "4.3.0", "a group was modified concurrently; try again")
	}
	// Unless forced, don't cut off a domain that still has addresses or queued mail.
	if !c.Force && !c.Partial {
		if warnings := DomainWarnings(t.Tables, c); len(warnings) > 0 {
			return command.Reject(501, "5.5.4", "%s", warnings[0])
		}
	}

	owned := ownedAddresses(t, c)
	removed := removeObjects(t, c.Remove)
	for _, d := range c.Domains {
		d.Database = databaseName(t, d.Database)
		t.PutDomain(d)
	}
	for _, m := range c.Mailboxes {
		// Delete the old version, or aliases that m no longer has would remain.
		// The lookup also matches aliases, so old may be a different mailbox,
		// but checkObjects has then verified that c replaces that one too.
		if old, ok := t.Mailbox(m.Key()); ok {
			t.DeleteMailbox(old)
		}
	}
	for _, m := range c.Mailboxes { // a second pass, since an alias may have moved between mailboxes
		m.Database = databaseName(t, m.Database)
		t.PutMailbox(m)
	}
	for _, g := range c.Groups {
		t.PutGroup(g)
	}
	for _, key := range owned {
		if !hasOwner(t, key) {
			t.RecordRemoval(key)
		}
	}
	for _, r := range c.RejectedImports {
		r.At = t.Now()
		t.PutRejectedImport(r)
	}

	for _, key := range c.RemoveApplications {
		t.DeleteApplication(key)
	}
	for _, a := range c.Applications {
		t.PutApplication(a)
	}

	written := len(c.Domains) + len(c.Mailboxes) + len(c.Groups) + len(c.Applications)
	return command.Result{Count: written + removed + len(c.RemoveApplications)}
}

// ownedAddresses returns the keys of the mailboxes that c may remove, including
// those stored in a group. Format 1 doesn't record removals, so it gets none.
func ownedAddresses(t *tables.Tx, c command.Directory) (keys []string) {
	if !t.Settings().Boundary.UsesFormat(2) {
		return nil
	}
	for _, n := range c.Remove {
		keys = append(keys, directory.AddressKey(n.Name))
	}
	for _, g := range c.Groups {
		keys = append(keys, g.Key())
	}
	return slices.DeleteFunc(keys, func(key string) bool { return !hasOwner(t, key) })
}

// hasOwner reports whether key is the main address of a mailbox, even if a group
// has replaced it for the time being.
func hasOwner(t *tables.Tx, key string) bool {
	if m, ok := t.Mailbox(key); ok {
		return m.Key() == key
	}
	g, _ := t.Group(key, directory.CurrentVersion)
	return g.Mailbox != nil
}

// DirectoryVersion returns the current value for c.IfVersion.
func DirectoryVersion(t tables.Tables, c command.Directory) (version uint64) {
	for _, d := range c.Domains {
		version += t.VersionOf(ops.Domain, d.Name)
	}
	for _, m := range c.Mailboxes {
		version += t.VersionOf(ops.Mailbox, m.Address)
	}
	for _, g := range c.Groups {
		version += t.VersionOf(ops.Group, g.Address)
	}
	for _, n := range c.Remove {
		version += t.VersionOf(n.Kind, n.Name)
	}
	for _, a := range c.Applications {
		version += t.VersionOf(ops.Application, a.Name)
	}
	return version
}

// NextHopsVersion returns the current value for IfVersion in a NextHops command
// that writes hops.
func NextHopsVersion(t tables.Tables, hops []directory.NextHop) (version uint64) {
	for _, h := range hops {
		version += t.VersionOf(ops.NextHop, string(h.Address))
	}
	return version
}

// databaseName returns name with the capitalization that the database was
// created with. Queues are named after databases, so a different spelling would
// create a second queue.
func databaseName(t *tables.Tx, name string) string {
	if d, ok := t.Database(name); ok {
		return d.Name
	}
	return name
}

// checkObjects returns an error if an object in c is invalid, uses an address
// that belongs to another object (stored or in c), or is in a domain that can't
// have mailboxes or groups.
func checkObjects(t *tables.Tx, c command.Directory) error {
	for _, d := range c.Domains {
		if err := d.Validate(); err != nil {
			return fmt.Errorf("domain %s: %w", d.Name, err)
		}
		if _, ok := t.Database(d.Database); d.Database != "" && !ok {
			return fmt.Errorf("domain %s: database %q not found", d.Name, d.Database)
		}
	}

	for _, m := range c.Mailboxes {
		if err := m.Validate(); err != nil {
			return fmt.Errorf("mailbox %s: %w", m.Address, err)
		}
		if _, ok := t.Database(m.Database); m.Database != "" && !ok {
			return fmt.Errorf("mailbox %s: database %q not found", m.Address, m.Database)
		}
	}

	for _, g := range c.Groups {
		if err := g.Validate(); err != nil {
			return fmt.Errorf("group %s: %w", g.Address, err)
		}
	}

	for _, n := range c.Remove {
		if !slices.Contains([]ops.Object{ops.Domain, ops.Mailbox, ops.Group}, n.Kind) {
			return fmt.Errorf("unknown object kind %q", n.Kind)
		}
	}

	if conflicts := AddressConflicts(t.Tables, c); len(conflicts) > 0 {
		first := conflicts[0]
		return fmt.Errorf("%s %s: %s", first.Object.Kind, first.Object.Name, first.Reason)
	}
	if c.Partial {
		return nil
	}
	return checkAddressDomains(t, c)
}

// AddressConflict explains why a mailbox or group can't use one of its addresses.
type AddressConflict struct {
	Object command.ObjectName
	Reason string
}

// AddressConflicts returns a conflict for each address that would belong to two
// objects after applying c.
//
// One kind of sharing is allowed. A group that lists its own address as a
// member may share that address with the mailbox that has it as its main
// address. This is how ann@example.org can both keep her mail and forward it.
func AddressConflicts(t tables.Tables, c command.Directory) []AddressConflict {
	claims := addressClaims{stored: t, superseded: supersededObjects(c), owners: map[string]command.ObjectName{}}

	for _, m := range c.Mailboxes {
		object, keys := command.ObjectName{Kind: ops.Mailbox, Name: m.Address}, m.Keys()
		mainAddress, aliases := keys[0], keys[1:]
		claims.add(object, mainAddress, ops.Group)
		for _, alias := range aliases {
			claims.add(object, alias, sharesWithNone)
		}
	}

	for _, g := range c.Groups {
		sharesWith := sharesWithNone
		if g.IncludesSelf() {
			sharesWith = ops.Mailbox
		}
		claims.add(command.ObjectName{Kind: ops.Group, Name: g.Address}, g.Key(), sharesWith)
	}
	return claims.conflicts
}

// addressClaims tracks the addresses claimed by one command's mailboxes and groups.
type addressClaims struct {
	stored     tables.Tables                 // the directory before the command
	superseded map[command.ObjectName]bool   // objects that the command removes or replaces
	owners     map[string]command.ObjectName // claims so far, by address key
	conflicts  []AddressConflict
}

const sharesWithNone ops.Object = ""

// add assigns the address key to object, or records a conflict. sharesWith is
// the one kind of object that may also have key as its main address: ops.Group
// for a mailbox's main address, ops.Mailbox for a group that includes itself,
// and otherwise sharesWithNone.
func (c *addressClaims) add(object command.ObjectName, key string, sharesWith ops.Object) {
	if reason, found := c.findConflict(object, key, sharesWith); found {
		c.conflicts = append(c.conflicts, AddressConflict{Object: object, Reason: reason})
		return
	}
	c.owners[key] = object
}

// findConflict reports whether another object prevents object from using the
// address key, and if so, why.
func (c *addressClaims) findConflict(object command.ObjectName, key string, sharesWith ops.Object) (reason string, found bool) {
	mayShare := func(other command.ObjectName) bool { return other.Kind == sharesWith && other.Name == key }

	if owner, ok := c.owners[key]; ok {
		switch name := canonicalName(owner.Kind, owner.Name); {
		case name == canonicalName(object.Kind, object.Name):
			return "listed more than once", true
		case !mayShare(name):
			return fmt.Sprintf("%s also belongs to %s %s in the same change", key, owner.Kind, owner.Name), true
		}
	}

	// Stored objects don't conflict if the command removes or replaces them.
	if mailbox, ok := c.stored.Mailbox(key); ok {
		name := canonicalName(ops.Mailbox, mailbox.Address)
		if !mayShare(name) && !c.superseded[name] {
			reason = key + " belongs to mailbox " + mailbox.Address
			if object.Kind == ops.Group && name.Name == key {
				reason += "; " + adviseForwarding(mailbox)
			}
			return reason, true
		}
	}

	if group, ok := c.stored.Group(key, 0 /* current version */); ok {
		isShared := sharesWith == ops.Group && group.IncludesSelf()
		if !isShared && !c.superseded[canonicalName(ops.Group, group.Address)] {
			return group.Address + " is a group", true
		}
	}
	return "", false
}

// canonicalName names a mailbox or group by its address key, so that different
// spellings of an address compare equal.
func canonicalName(kind ops.Object, address string) command.ObjectName {
	return command.ObjectName{Kind: kind, Name: directory.AddressKey(address)}
}

// supersededObjects returns the set of objects that c removes or replaces,
// keyed by canonicalName.
func supersededObjects(c command.Directory) map[command.ObjectName]bool {
	superseded := map[command.ObjectName]bool{}
	for _, n := range c.Remove {
		superseded[canonicalName(n.Kind, n.Name)] = true
	}
	for _, m := range c.Mailboxes {
		superseded[canonicalName(ops.Mailbox, m.Address)] = true
	}
	for _, g := range c.Groups {
		superseded[canonicalName(ops.Group, g.Address)] = true
	}
	return superseded
}

// removeObjects removes the named objects and returns how many of them existed.
func removeObjects(t *tables.Tx, names []command.ObjectName) (n int) {
	for _, name := range names {
		switch name.Kind {
		case ops.Domain:
			if d, ok := t.Domain(directory.DomainKey(name.Name)); ok {
				t.DeleteDomain(d)
				n++
			}
		case ops.Mailbox:
			k := directory.AddressKey(name.Name)
			if m, ok := t.Mailbox(k); ok && m.Key() == k { // don't remove a mailbox by its alias
				t.DeleteMailbox(m)
				n++
			}
		case ops.Group:
			if t.DeleteGroup(directory.AddressKey(name.Name)) {
				n++
			}
		}
	}
	return n
}

// setNextHops applies NextHops atomically. The new settings also affect mail
// that's already queued, because a queue only stores its next hop's address.
func setNextHops(t *tables.Tx, c command.NextHops) command.Result {
	if c.IfVersion != 0 && c.IfVersion != NextHopsVersion(t.Tables, c.Put) {
		return command.Outdated
	}
	for i := range c.Put {
		h := &c.Put[i]
		if !t.Settings().Boundary.UsesFormat(2) {
			h.RemoveHeaders, h.AddHeaders, h.DKIM = nil, nil, nil
		}
		if err := h.Validate(); err != nil {
			return command.Reject(501, "5.5.4", "next hop %s: %v", h.Address, err)
		}
	}
	// Unless forced, don't remove settings that queued mail still needs.
	if warnings := NextHopWarnings(t.Tables, c.Remove); len(warnings) > 0 && !c.Force {
		return command.Reject(501, "5.5.4", "%s", warnings[0])
	}

	n := len(c.Put)
	for _, h := range c.Put {
		t.PutNextHop(h)
	}
	for _, address := range c.Remove {
		if h, ok := t.NextHop(address); ok {
			t.DeleteNextHop(h)
			n++
		}
	}
	return command.Result{Count: n}
}

// adviseForwarding tells the administrator how to forward m's mail.
func adviseForwarding(m directory.Mailbox) string {
	const keepCopy = "to forward its mail and keep a copy, make it a member of the group; "
	if len(m.Aliases) > 0 {
		return keepCopy + "to keep no copy, use the members column of its CSV file, or remove the mailbox and forward each of its aliases too"
	}
	return keepCopy + "to keep no copy, first run: " + phrase.ShellCommand("mailraft directory mailbox remove", m.Address)
}
