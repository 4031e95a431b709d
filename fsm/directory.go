package fsm

import (
	"fmt"
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail/ops"
)

// The directory says where the mail for an address goes: it has the domains, mailboxes and groups, and the
// settings of next hops (other mail servers). This file applies an administrator's changes to it. It makes
// sure that each address belongs to one object only, because otherwise the destination of mail would be
// ambiguous.

// changeDirectory applies Directory: it removes and writes objects, all or none. New
// objects may have addresses of removed ones.
func changeDirectory(t *tables.Tx, c command.Directory) command.Answer {
	if err := checkObjects(t, c); err != nil {
		return command.Refuse(501, "5.5.4", "%v", err)
	}

	// The admin API has searched all groups for the removed addresses, which is too slow for a log entry. Its
	// result is outdated if a group was written since. GroupsAsOf is LastGroupVersion at the time of the search plus
	// one, so that zero can mean that there was no search.
	wasSearched := c.GroupsAsOf != 0
	if wasSearched && c.GroupsAsOf != t.Settings().Boundary.LastGroupVersion+1 {
		return command.Refuse(451, "4.3.0", "a group was modified concurrently; try again")
	}
	if used := DomainsInUse(t.Tables, c); len(used) > 0 && !c.Force {
		return command.Refuse(501, "5.5.4", "%s", used[0])
	}

	removed := removeObjects(t, c.Remove)
	for _, d := range c.Domains {
		d.Database = databaseName(t, d.Database)
		t.PutDomain(d)
	}
	for _, m := range c.Mailboxes {
		if old, ok := t.Mailbox(m.Key()); ok {
			t.DeleteMailbox(old)
		}
	}
	for _, m := range c.Mailboxes { // after all removals, because an alias may have moved from one mailbox to another
		m.Database = databaseName(t, m.Database)
		t.PutMailbox(m)
	}
	for _, g := range c.Groups {
		t.PutGroup(g)
	}
	for _, r := range c.Refused { // notes about imports that wait for an administrator's consent
		r.At = t.Now()
		t.PutImportRefusal(r)
	}

	return command.Answer{Count: len(c.Domains) + len(c.Mailboxes) + len(c.Groups) + removed}
}

// databaseName returns the name of a database with the case in which it was created. Queues are named
// after databases, so another spelling would create a second queue.
func databaseName(t *tables.Tx, name string) string {
	if d, ok := t.Database(name); ok {
		return d.Name
	}
	return name
}

// checkObjects refuses objects that are invalid, that have an address of another object in the directory or in the
// same command, or whose domain does not receive mail here.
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
	return checkHomes(t, c)
}

// AddressConflict says why a mailbox or group cannot have one of its addresses.
type AddressConflict struct {
	Object command.ObjectName
	Reason string
}

// AddressConflicts returns a conflict for each address that would belong to two objects after a command.
//
// There is one exception. A group may list its own address as a member, so that ann@example.org both keeps her mail and
// forwards it. Such a group keeps the mail, and shares its address with the mailbox that has it as its main address.
func AddressConflicts(t tables.Tables, c command.Directory) []AddressConflict {
	claims := addressClaims{stored: t, leaving: findLeaving(c), owners: map[string]command.ObjectName{}}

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
		if g.KeepsMail() {
			sharesWith = ops.Mailbox
		}
		claims.add(command.ObjectName{Kind: ops.Group, Name: g.Address}, g.Key(), sharesWith)
	}
	return claims.conflicts
}

// addressClaims collects the addresses that the mailboxes and groups of one command ask for.
type addressClaims struct {
	stored    tables.Tables                 // the directory before the command
	leaving   map[command.ObjectName]bool   // stored objects that the command removes or replaces
	owners    map[string]command.ObjectName // objects of the command, by the keys of their addresses
	conflicts []AddressConflict
}

// sharesWithNone means that no other object may have the same address.
const sharesWithNone ops.Object = ""

// add gives the address with this key to an object, or records a conflict. sharesWith is the kind of object that may
// have the same address as its main address.
func (c *addressClaims) add(object command.ObjectName, key string, sharesWith ops.Object) {
	if reason, found := c.findConflict(object, key, sharesWith); found {
		c.conflicts = append(c.conflicts, AddressConflict{Object: object, Reason: reason})
		return
	}
	c.owners[key] = object
}

// findConflict returns why an object cannot have an address, or false if it can.
func (c *addressClaims) findConflict(object command.ObjectName, key string, sharesWith ops.Object) (reason string, found bool) {
	mayShare := func(other command.ObjectName) bool { return other.Kind == sharesWith && other.Name == key }

	// An earlier object of the same command may have the address.
	if owner, ok := c.owners[key]; ok {
		switch name := byKey(owner.Kind, owner.Name); {
		case name == byKey(object.Kind, object.Name):
			return "listed more than once", true
		case !mayShare(name):
			return fmt.Sprintf("%s also belongs to %s %s in the same change", key, owner.Kind, owner.Name), true
		}
	}

	// So may a stored mailbox, unless the command removes or replaces it.
	if mailbox, ok := c.stored.Mailbox(key); ok {
		name := byKey(ops.Mailbox, mailbox.Address)
		if !mayShare(name) && !c.leaving[name] {
			return key + " belongs to mailbox " + mailbox.Address, true
		}
	}

	// So may a stored group.
	if group, ok := c.stored.Group(key, 0); ok {
		isShared := sharesWith == ops.Group && group.KeepsMail()
		if !isShared && !c.leaving[byKey(ops.Group, group.Address)] {
			return group.Address + " is a group", true
		}
	}
	return "", false
}

// byKey names a mailbox or group by the key of its address, so that all spellings are equal.
func byKey(kind ops.Object, address string) command.ObjectName {
	return command.ObjectName{Kind: kind, Name: directory.AddressKey(address)}
}

// findLeaving returns the set of objects that a command removes or replaces, as byKey names them.
func findLeaving(c command.Directory) map[command.ObjectName]bool {
	leaving := map[command.ObjectName]bool{}
	for _, n := range c.Remove {
		leaving[byKey(n.Kind, n.Name)] = true
	}
	for _, m := range c.Mailboxes {
		leaving[byKey(ops.Mailbox, m.Address)] = true
	}
	for _, g := range c.Groups {
		leaving[byKey(ops.Group, g.Address)] = true
	}
	return leaving
}

// removeObjects removes objects by name, and returns how many of them there were.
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
			if m, ok := t.Mailbox(k); ok && m.Key() == k { // a mailbox cannot be removed by the name of an alias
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

// setNextHops applies NextHops, all or none. The settings also apply to queued mail,
// because a queue only has the address of its next hop.
func setNextHops(t *tables.Tx, c command.NextHops) command.Answer {
	for _, h := range c.Put {
		if err := h.Validate(); err != nil {
			return command.Refuse(501, "5.5.4", "next hop %s: %v", h.Address, err)
		}
	}
	if used := NextHopsInUse(t.Tables, c.Remove); len(used) > 0 && !c.Force {
		return command.Refuse(501, "5.5.4", "%s", used[0])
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
	return command.Answer{Count: n}
}
