package admin

import (
	"net/http"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// This file is the part of a directoryPlan that deals with mailboxes and groups. Their changes depend on each
// other, because an address can move from one object to another, and groups refer to addresses. So the plan
// first collects all changes, then checks them together, and last divides them into log entries.
//
// A change that would do harm, such as the removal of an address that a group still contains, is carried out only
// if the order has "force". An import is a named list of addresses that is loaded again and again.

// addressChange adds, changes or removes a mailbox or a group. The key of an address is the normalized form
// by which the directory finds it.
type addressChange struct {
	item   api.ChangeItem
	key    string                   // main address, by which the object is stored
	before []string                 // keys of its present addresses
	after  []string                 // keys of its addresses after the change
	size   int                      // it counts for this many objects in a log entry
	write  func(*command.Directory) // adds the change to a log entry
}

// The size of a log entry is limited by its number of objects. Members of groups count less.
const (
	objectsPerEntry = 200
	membersPerEntry = 5000
)

// putMailbox plans to add or change a mailbox by hand, that is, not as part of a repeated import.
func (d *directoryPlan) putMailbox(x api.Mailbox) {
	old, ok := d.findMailbox(x.Address)
	if d.writeMailbox(old, ok, x.KeepSources(old)) {
		d.warnImported(old.SourceNames(), ops.Mailbox, x.Address)
	}
}

// writeMailbox plans to replace a mailbox by another one with the same address. It returns false if
// both are the same.
func (d *directoryPlan) writeMailbox(old api.Mailbox, exists bool, next api.Mailbox) bool {
	next.Database = d.canonicalDatabase(next.Database)
	c := addressChange{
		key:   next.Key(),
		after: next.Keys(),
		size:  1,
		write: func(c *command.Directory) { c.Mailboxes = append(c.Mailboxes, next) },
	}
	if exists {
		c.before = old.Keys()
	}
	item := api.ChangeItem{Kind: ops.Mailbox, Name: next.Address, From: formatMailbox(old), To: formatMailbox(next)}
	c.item = d.checkChange(item, exists, next.Validate(), next.Database)
	if next.Validate() == nil { // without valid addresses, no other check makes sense
		d.changes = append(d.changes, c)
	}
	return isChange(c.item)
}

// putGroup plans to add or change a group by hand.
func (d *directoryPlan) putGroup(x api.AddressGroup) {
	old, ok := d.v.Group(x.Key(), directory.CurrentVersion)
	x.Sources = old.Sources
	if d.writeGroup(old, ok, x) {
		d.warnImported(old.Sources, ops.Group, x.Address)
	}
}

// writeGroup plans to replace a group by another one with the same address. It returns false if both
// are the same.
func (d *directoryPlan) writeGroup(old api.AddressGroup, exists bool, next api.AddressGroup) bool {
	next.Version = 0 // the state machine numbers the versions
	c := addressChange{
		key:   next.Key(),
		after: []string{next.Key()},
		size:  1 + len(next.Members)*objectsPerEntry/membersPerEntry,
		write: func(c *command.Directory) { c.Groups = append(c.Groups, next) },
	}
	if exists {
		c.before = c.after
	}

	item := api.ChangeItem{Kind: ops.Group, Name: next.Address, From: formatGroup(old), To: formatGroup(next)}
	c.item = d.checkChange(item, exists, next.Validate(), noDatabase)
	if next.Validate() == nil {
		d.changes = append(d.changes, c)
	}

	if domain := d.findHome(next.Address); next.IsCatchAll() && !domain.RefusesUnlisted() {
		d.warnf("catch-all %s will not receive mail while its domain uses --any-mailbox or --verify, "+
			"because the directory cannot tell which addresses exist", next.Address)
	}

	return isChange(c.item)
}

func (d *directoryPlan) removeMailbox(name string) {
	x, ok := d.findMailbox(name)
	d.removeObject(ops.Mailbox, name, ok, formatMailbox(x), x.Keys())
	d.warnImported(x.SourceNames(), ops.Mailbox, name)
}

func (d *directoryPlan) removeGroup(name string) {
	x, ok := lookUpGroup(d.v, name)
	d.removeObject(ops.Group, name, ok, formatGroup(x), []string{x.Key()})
	d.warnImported(x.Sources, ops.Group, name)
}

// removeObject plans to remove a mailbox or group. from describes the object, and keys are those of its
// addresses, with the main address first.
func (d *directoryPlan) removeObject(kind ops.Object, name string, exists bool, from string, keys []string) {
	if !exists {
		d.fail(http.StatusNotFound, kind, name, "%s %q not found", kind, name)
		return
	}
	d.changes = append(d.changes, addressChange{
		item:   api.ChangeItem{Kind: kind, Name: name, Action: ops.Remove, From: from},
		key:    keys[0],
		before: keys,
		size:   1,
		write: func(c *command.Directory) {
			c.Remove = append(c.Remove, command.ObjectName{Kind: kind, Name: name})
		},
	})
}

// findMailbox returns the mailbox with an address that is not an alias.
func (d *directoryPlan) findMailbox(address string) (api.Mailbox, bool) {
	key := directory.AddressKey(address)
	m, ok := d.v.Mailbox(key)
	if !ok || m.Key() != key {
		return api.Mailbox{}, false
	}
	return m, true
}

// findHome returns the domain of an address as it is after the plan, or the zero value if there is none.
func (d *directoryPlan) findHome(address string) api.Domain {
	key := directory.DomainKey(address[strings.LastIndexByte(address, '@')+1:])
	domain, _ := fsm.DomainsAfter(d.v.Tables, d.domains)(key)
	return domain
}

// warnImported warns an administrator who changes an imported object.
func (d *directoryPlan) warnImported(sources []string, kind ops.Object, name string) {
	if len(sources) > 0 {
		d.warnf("%s %s was imported from %s; the next import may undo this change", kind, name, strings.Join(sources, ", "))
	}
}

// checkAddresses finds addresses that would belong to two objects, that are in domains without
// mailboxes, or that are removed although they are members of groups.
func (d *directoryPlan) checkAddresses() {
	var all command.Directory
	kept := map[string]bool{}                // keys of the addresses that the changed objects have afterwards
	changed := map[command.ObjectName]bool{} // kinds and keys of the changed objects
	domains := fsm.DomainsAfter(d.v.Tables, d.domains)

	for _, c := range d.changes {
		c.write(&all)
		changed[command.ObjectName{Kind: c.item.Kind, Name: c.key}] = true
		for _, k := range c.after {
			kept[k] = true
			if err := directory.CheckHome(domains, k); err != nil && isChange(c.item) {
				d.failObject(c.item.Kind, c.item.Name, err.Error())
			}
		}

		_, isMailbox := d.findMailbox(c.key)
		// A mailbox keeps its address when the group of the same name, which forwards its mail, is removed.
		// changed already has all mailboxes here, because they are planned before groups.
		mailboxStays := isMailbox && !changed[command.ObjectName{Kind: ops.Mailbox, Name: c.key}]
		if c.item.Kind == ops.Group && mailboxStays {
			kept[c.key] = true
		}
	}

	for _, conflict := range fsm.AddressConflicts(d.v.Tables, all) {
		d.failObject(conflict.Object.Kind, conflict.Object.Name, conflict.Reason)
	}

	// An address is removed if a changed object had it before, and none has it afterwards.
	for _, c := range d.changes {
		for _, k := range c.before {
			if !kept[k] {
				d.removed = append(d.removed, k)
			}
		}
	}

	d.findMemberships(all.Groups, changed, domains)
}

func (d *directoryPlan) failObject(kind ops.Object, name, reason string) {
	d.fail(http.StatusUnprocessableEntity, kind, name, "%s %s: %s", kind, name, reason)
}

// findMemberships finds groups that would still contain a removed address, because the senders of mail to such
// a group would get a bounce. written are the groups that the plan writes.
// A removed address does no harm if its domain also accepts addresses that the directory does not list: all of
// them (AnyMailbox), or those that the mailbox server knows (Verify).
func (d *directoryPlan) findMemberships(written []api.AddressGroup, changed map[command.ObjectName]bool,
	domains func(string) (api.Domain, bool)) {
	rejected := map[string][]string{} // removed addresses, with the groups that contain them
	for _, k := range d.removed {
		domain, ok := domains(k[strings.LastIndexByte(k, '@')+1:])
		if ok && domain.RefusesUnlisted() {
			rejected[k] = nil
		}
	}
	if len(rejected) == 0 {
		return
	}
	search := func(g api.AddressGroup) {
		for _, m := range g.Members {
			k := directory.AddressKey(m)
			if groups, ok := rejected[k]; ok && !slices.Contains(groups, g.Address) {
				rejected[k] = append(groups, g.Address)
			}
		}
	}
	for g := range d.v.Groups() {
		if !changed[command.ObjectName{Kind: ops.Group, Name: g.Key()}] {
			search(g)
		}
	}
	for _, g := range written {
		search(g)
	}
	for _, k := range d.removed {
		if groups := rejected[k]; len(groups) > 0 {
			names := mail.Truncate(strings.Join(groups, ", "), namesMax)
			d.requireForce(ops.Mailbox, k, "%s is a member of %s; senders to the group would get a bounce", k, names)
		}
	}
}

// namesMax limits the bytes for the names of groups in an error.
const namesMax = 200

// addEntries divides the changes of mailboxes and groups into log entries. If a later entry fails, the earlier
// entries stay committed, and the request can be repeated. So an address that moves from one object to
// another must do so within one entry. Otherwise mail for the address would be rejected in between.
func (d *directoryPlan) addEntries() {
	b, _ := d.v.Boundary()
	var entry command.Directory
	size := 0
	nextGroupVersion := b.LastGroupVersion + 1

	endEntry := func() {
		if size > 0 {
			if len(d.removed) > 0 && !d.force {
				// Each written group gets the next version number. With GroupsAsOf, the state machine can tell
				// whether another command has written a group since findMemberships, and then refuses the entry.
				entry.GroupsAsOf = nextGroupVersion
			}
			nextGroupVersion += uint64(len(entry.Groups))
			entry.Force = d.force
			d.addStep(command.KindDirectory, entry)
		}
		entry, size = command.Directory{}, 0
	}

	// A set is never split. If it does not fit into the current entry, it begins the next one.
	for _, set := range connectChanges(d.changes) {
		n := 0
		for _, c := range set {
			if isChange(c.item) {
				n += c.size
			}
		}
		if size+n > objectsPerEntry {
			endEntry()
		}

		for _, c := range set {
			d.add(c.item)
			if isChange(c.item) {
				c.write(&entry)
			}
		}
		size += n
	}
	endEntry()
}

// connectChanges returns the changes in sets. Changes are in the same set if an address moves from
// one of their objects to the other.
func connectChanges(changes []addressChange) [][]addressChange {
	parent := make([]int, len(changes)) // union-find: the root of a set is its first change
	find := func(i int) int {
		for parent[i] != i {
			parent[i] = parent[parent[i]]
			i = parent[i]
		}
		return i
	}

	first := map[string]int{} // the first change that concerns an address, by the key of the address
	for i, c := range changes {
		parent[i] = i
		for _, k := range slices.Concat(c.before, c.after) {
			if j, ok := first[k]; ok {
				a, b := find(i), find(j)
				parent[max(a, b)] = min(a, b)
			} else {
				first[k] = i
			}
		}
	}

	sets := make([][]addressChange, len(changes)) // by their roots
	for i, c := range changes {
		root := find(i)
		sets[root] = append(sets[root], c)
	}
	return slices.DeleteFunc(sets, func(set []addressChange) bool { return set == nil })
}
