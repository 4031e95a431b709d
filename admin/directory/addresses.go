package directory

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/admin/planning"
	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// This file contains the part of draft that handles mailboxes and groups.
// These changes can't be planned one at a time, because an address can
// move between objects and groups refer to other addresses. Instead, we collect
// them in d.addressChanges, check them together (checkAddresses), and then
// split them into Raft log entries (addSteps). The checks see the
// domains as they will be after d.domainChanges, which is part of the same
// plan.

// addressChange is a planned addition, update or removal of a mailbox or group,
// or of a domain, in which case only item, size and appendTo are set. If an
// update changes nothing, its item's action is ops.None, and it's listed in the
// plan but not written.
type addressChange struct {
	item     api.ChangeItem
	key      string   // key of the object's main address
	before   []string // keys of its addresses before the change
	after    []string // keys of its addresses after the change; nil for a removal
	size     int      // how much it counts toward ObjectsPerEntry
	appendTo func(*command.Directory)
}

func (c addressChange) name() command.ObjectName {
	return command.ObjectName{Kind: c.item.Kind, Name: c.key}
}

// putAddresses plans to write doc's mailboxes and groups, and to remove those in
// Options.Remove.
func (d *draft) putAddresses(doc api.Document) {
	for _, m := range mailboxesWithAliases(d.view, doc) {
		if m, ok := d.completeMailbox(m); ok {
			d.putMailbox(m)
		}
	}
	for _, g := range doc.Groups {
		d.putGroup(api.AddressGroup{Address: g.Address, Members: g.Members, Sources: g.Sources, Mailbox: g.Mailbox})
	}
	d.removeAddresses(d.opts.Remove.Objects)
}

// putMailbox plans to add or update a mailbox on behalf of an administrator. It
// keeps the mailbox's sources. Imports of address lists use importMailbox
// instead.
func (d *draft) putMailbox(x api.Mailbox) {
	old, ok := existingMailbox(d.view, x.Address)
	origin, _ := knownMailbox(d.view, x.Address)
	if x.Sources != nil { // recorded by an export
		origin = x
	}
	if d.writeMailbox(old, ok, x.KeepSources(origin)) {
		d.warnImported(old.SourceNames(), ops.Mailbox, x.Address)
	}
}

// maxAliases limits a mailbox's aliases, unless it already has more. The state
// stores the whole mailbox under each of them, so its size is quadratic.
const maxAliases = 1000

// writeMailbox plans to store next, replacing old if it exists. Both have the
// same address. It reports whether anything changes.
func (d *draft) writeMailbox(old api.Mailbox, exists bool, next api.Mailbox) bool {
	next.Database = d.canonicalDatabase(next.Database)
	keys := next.Keys()
	c := addressChange{
		key:      keys[0],
		after:    keys,
		size:     len(keys)*len(keys)/maxAliases + 1,
		appendTo: func(c *command.Directory) { c.Mailboxes = append(c.Mailboxes, next) },
	}
	if exists {
		c.before = old.Keys()
	}

	item := api.ChangeItem{Kind: ops.Mailbox, Name: next.Address, From: formatMailbox(old), To: formatMailbox(next)}
	// Mail is delivered to the stored spelling, which may matter to the server.
	if exists && !d.opts.KeepSpelling && old.Address != next.Address {
		item.From += " address=" + old.Address
		item.To += " address=" + next.Address
	}

	invalid := next.Validate()
	if len(next.Aliases) > max(maxAliases, len(old.Aliases)) {
		invalid = fmt.Errorf("too many aliases: the limit is %d; add the others as groups with this mailbox as their member", maxAliases)
	}
	c.item = d.checkChange(item, exists, invalid, next.Database)
	if invalid == nil { // otherwise checkChange has reported the error, and checkAddresses needs valid addresses
		d.addressChanges = append(d.addressChanges, c)
	}
	return planning.IsChange(c.item)
}

// putGroup is like putMailbox, but for a group.
func (d *draft) putGroup(x api.AddressGroup) {
	old, ok := d.view.Group(x.Key(), directory.CurrentVersion)
	if ok {
		x.Sources = old.Sources
	} else {
		d.hiddenChanges[x.Key()] = x.Mailbox // recorded by an export
	}
	if d.writeGroup(old, ok, x) {
		d.warnImported(old.Sources, ops.Group, x.Address)
	}
}

// writeGroup is like writeMailbox, but for a group, which doesn't belong to a database.
func (d *draft) writeGroup(old api.AddressGroup, exists bool, next api.AddressGroup) bool {
	next.Version = 0 // assigned by the state machine
	if next.Mailbox = d.hiddenMailbox(next.Key()); next.IncludesSelf() {
		next.Mailbox = nil // planHiddenMailboxes restores it
	}

	c := addressChange{
		key:      next.Key(),
		after:    []string{next.Key()},
		size:     1 + len(next.Members)*ObjectsPerEntry/membersPerEntry,
		appendTo: func(c *command.Directory) { c.Groups = append(c.Groups, next) },
	}
	if exists {
		c.before = c.after
	}

	item := api.ChangeItem{Kind: ops.Group, Name: next.Address, From: formatGroup(old), To: formatGroup(next)}
	invalid := next.Validate()
	c.item = d.checkChange(item, exists, invalid, noDatabase)
	if invalid == nil {
		d.addressChanges = append(d.addressChanges, c)
	}

	if domain := d.domainOf(next.Address); next.IsCatchAll() && !domain.RejectsUnlisted() {
		d.Warnf("catch-all %s will not receive mail while its domain uses --any-mailbox or --verify, "+
			"because the directory cannot tell which addresses exist", next.Address)
	}
	if planning.IsChange(c.item) {
		d.warnAboutForeignAliasDomain(next)
	}

	return planning.IsChange(c.item)
}

func (d *draft) removeMailbox(name string) {
	x, ok := knownMailbox(d.view, name)
	if d.hiddenMailbox(x.Key()) != nil {
		d.hiddenChanges[x.Key()] = nil
	} else {
		d.removeObject(ops.Mailbox, name, ok, formatMailbox(x), x.Keys())
	}
	d.warnImported(x.SourceNames(), ops.Mailbox, name)
}

func (d *draft) removeGroup(name string) {
	x, ok := d.view.Group(directory.AddressKey(name), directory.CurrentVersion)
	d.removeObject(ops.Group, name, ok, formatGroup(x), []string{x.Key()})
	d.warnImported(x.Sources, ops.Group, name)
}

// removeObject plans the removal of a mailbox or group. from describes the
// object for display, and keys lists its address keys, starting with the main
// address.
func (d *draft) removeObject(kind ops.Object, name string, exists bool, from string, keys []string) {
	if !exists {
		d.fail(kind, name, api.NotFoundf("%s %q not found", kind, name))
		return
	}
	d.addressChanges = append(d.addressChanges, addressChange{
		item:   api.ChangeItem{Kind: kind, Name: name, Action: ops.Remove, From: from},
		key:    keys[0],
		before: keys,
		size:   1,
		appendTo: func(c *command.Directory) {
			c.Remove = append(c.Remove, command.ObjectName{Kind: kind, Name: name})
		},
	})
}

// existingMailbox returns the mailbox that currently has the given main
// address. It doesn't match aliases.
func existingMailbox(v *tables.View, address string) (api.Mailbox, bool) {
	key := directory.AddressKey(address)
	m, ok := v.Mailbox(key)
	if !ok || m.Key() != key {
		return api.Mailbox{}, false
	}
	return m, true
}

// domainOf returns the domain of address as it will be once the plan is
// applied, or the zero value if there won't be one.
func (d *draft) domainOf(address string) api.Domain {
	key := directory.DomainKey(address[strings.LastIndexByte(address, '@')+1:])
	domain, _ := d.domainAfter(key)
	return domain
}

// warnImported warns that the next import may undo a manual change to an
// object. sources names the address lists that the object was imported from. If
// there are none, warnImported does nothing.
func (d *draft) warnImported(sources []string, kind ops.Object, name string) {
	if len(sources) > 0 {
		d.Warnf("%s %s was imported from %s; the next import may undo this change", kind, name, strings.Join(sources, ", "))
	}
}

// checkAddresses validates the mailbox and group changes as a whole. It looks
// for addresses that would belong to two objects, addresses in domains that
// can't have mailboxes, and removed addresses that are still members of a
// group. It also sets d.removedKeys to the addresses that will no longer exist,
// for use by addSteps and guardImport.
func (d *draft) checkAddresses() {
	var all command.Directory
	kept := map[string]bool{}                // address keys that the plan's objects will have
	changed := map[command.ObjectName]bool{} // changed objects, by kind and key

	// An unchanged object is checked in its stored form, which saves a reimport
	// most of its lookups. But if it's listed twice, that must be reported.
	mentions := map[command.ObjectName]int{}
	for _, c := range d.addressChanges {
		mentions[c.name()]++
		for _, k := range c.after {
			kept[k] = true
		}
	}
	for _, c := range d.addressChanges {
		if !planning.IsChange(c.item) && mentions[c.name()] == 1 {
			continue
		}
		c.appendTo(&all)
		changed[c.name()] = true
		for _, k := range c.after {
			if err := directory.CheckAddressDomain(d.domainAfter, k); err != nil {
				d.failInvalid(c.item.Kind, c.item.Name, err.Error())
			}
		}
	}

	// A mailbox can share its address with a group that forwards its mail.
	// Removing that group doesn't remove the address as long as the mailbox
	// stays. The loop above covers mailboxes that the plan changes. The rest
	// need a second pass, since the changes can be in any order.
	for _, c := range d.addressChanges {
		if !kept[c.key] && !changed[command.ObjectName{Kind: ops.Mailbox, Name: c.key}] {
			_, kept[c.key] = existingMailbox(d.view, c.key)
		}
	}

	for _, conflict := range fsm.AddressConflicts(d.view.Tables, all) {
		d.failInvalid(conflict.Object.Kind, conflict.Object.Name, conflict.Reason)
	}

	// An address that merely moves to another object doesn't count as removed.
	for _, c := range d.addressChanges {
		for _, k := range c.before {
			if !kept[k] {
				d.removedKeys = append(d.removedKeys, k)
			}
		}
	}

	d.checkMemberships(all.Groups, changed)
}

func (d *draft) failInvalid(kind ops.Object, name, reason string) {
	d.fail(kind, name, api.Invalidf("%s %s: %s", kind, name, reason))
}

// checkMemberships requires --force if a group would still contain a removed
// address, since anyone writing to the group would get a bounce. written
// contains the groups that the plan stores. changed identifies every object
// that the plan stores or removes.
//
// It ignores domains that accept addresses not listed in the directory, whether
// unconditionally (AnyMailbox) or after checking with the mailbox server
// (Verify).
func (d *draft) checkMemberships(written []api.AddressGroup, changed map[command.ObjectName]bool) {
	groupsOf := map[string][]string{} // key of an address that will bounce -> groups that contain it
	for _, k := range d.removedKeys {
		domain, ok := d.domainAfter(k[strings.LastIndexByte(k, '@')+1:])
		if ok && domain.RejectsUnlisted() {
			groupsOf[k] = nil
		}
	}
	if len(groupsOf) == 0 {
		return
	}

	search := func(g api.AddressGroup) {
		for _, m := range g.Members {
			k := directory.AddressKey(m)
			// Further names would be truncated, and make this search quadratic.
			if groups, ok := groupsOf[k]; ok && len(groups) < maxNameListBytes && !slices.Contains(groups, g.Address) {
				groupsOf[k] = append(groups, g.Address)
			}
		}
	}
	for g := range d.view.Groups() {
		if !changed[command.ObjectName{Kind: ops.Group, Name: g.Key()}] {
			search(g)
		}
	}
	for _, g := range written {
		search(g)
	}

	for _, k := range d.removedKeys {
		if groups := groupsOf[k]; len(groups) > 0 {
			names := mail.Truncate(strings.Join(groups, ", "), maxNameListBytes)
			d.requireForce(ops.Mailbox, k, "%s is a member of %s; senders to the group would get a bounce", k, names)
		}
	}
}

// maxNameListBytes limits the length of a list of addresses in an error or warning.
const maxNameListBytes = 200

// completeMailbox fills in m's database if it's empty. An existing mailbox
// keeps its database. A new one gets Options.Database, falling
// back to its domain's. In a relay domain it stays empty, because the mail goes
// to a next hop.
//
// If the domain can't have mailboxes, completeMailbox records a problem and
// returns false.
func (d *draft) completeMailbox(m api.Mailbox) (api.Mailbox, bool) {
	if m.Database != "" {
		return m, true
	}
	if old, ok := existingMailbox(d.view, m.Address); ok {
		m.Database = old.Database
		return m, true
	}
	if hidden := d.hiddenMailbox(m.Key()); hidden != nil {
		m.Database = hidden.Database
		return m, true
	}
	if err := directory.CheckAddressDomain(d.domainAfter, m.Address); err != nil {
		d.failInvalid(ops.Mailbox, m.Address, err.Error())
		return m, false
	}
	if domain := d.domainOf(m.Address); domain.Kind == api.Accepted {
		m.Database = cmp.Or(d.opts.Database, domain.Database)
	}
	return m, true
}

// mailboxesWithAliases returns the mailboxes in doc. A mailbox whose Aliases is
// nil, rather than empty, keeps its existing aliases, except for addresses that
// doc uses elsewhere.
func mailboxesWithAliases(v *tables.View, doc api.Document) []api.Mailbox {
	used := usedAddresses(doc)
	isUsed := func(alias string) bool { return used[directory.AddressKey(alias)] }
	mailboxes := make([]api.Mailbox, len(doc.Mailboxes))
	for i, m := range doc.Mailboxes {
		mailboxes[i] = api.Mailbox{Address: m.Address, Database: m.Database, Aliases: m.Aliases, Sources: m.Sources}
		if old, exists := existingMailbox(v, m.Address); exists && m.Aliases == nil {
			mailboxes[i].Aliases = slices.DeleteFunc(slices.Clone(old.Aliases), isUsed)
		}
	}
	return mailboxes
}

// usedAddresses returns the keys of all mailbox, alias and group addresses in doc.
func usedAddresses(doc api.Document) map[string]bool {
	used := map[string]bool{}
	for _, m := range doc.Mailboxes {
		for _, k := range (api.Mailbox{Address: m.Address, Aliases: m.Aliases}).Keys() {
			used[k] = true
		}
	}
	for _, g := range doc.Groups {
		used[directory.AddressKey(g.Address)] = true
	}
	return used
}

// removeAddresses plans the removal of the mailboxes and groups in objects.
func (d *draft) removeAddresses(objects []api.ObjectName) {
	for _, n := range objects {
		switch n.Kind {
		case ops.Mailbox:
			d.removeMailbox(n.Name)
		case ops.Group:
			d.removeGroup(n.Name)
		case ops.Domain, ops.NextHop, ops.Application: // these have their own steps
		default:
			d.fail(n.Kind, n.Name, api.Invalidf("unknown object type %q", n.Kind))
		}
	}
}
