package directory

import (
	"maps"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// A group that forwards a user's mail without keeping a copy can't share its
// address with a mailbox. It stores the user's entry in Group.Mailbox instead,
// where imports keep it up to date. We call that mailbox hidden, and restore it
// in the log entry that ends the forwarding. Format 1 has no hidden mailboxes.

// knownMailbox is like existingMailbox, but also finds a hidden mailbox.
func knownMailbox(v *tables.View, address string) (api.Mailbox, bool) {
	if m, ok := existingMailbox(v, address); ok {
		return m, true
	}
	g, _ := v.Group(directory.AddressKey(address), directory.CurrentVersion)
	if g.Mailbox == nil {
		return api.Mailbox{}, false
	}
	return *g.Mailbox, true
}

// hiddenMailbox returns the mailbox that the plan leaves behind the group at key,
// or nil if there is none.
func (d *draft) hiddenMailbox(key string) *api.Mailbox {
	m, isChanged := d.hiddenChanges[key]
	if !isChanged {
		g, _ := d.view.Group(key, directory.CurrentVersion)
		m = g.Mailbox
	}
	if m == nil || !d.view.Settings().Boundary.UsesFormat(2) {
		return nil
	}

	hidden := *m
	if !d.hasDatabase(hidden.Database) { // it has been removed, so use the domain's
		hidden.Database = ""
	}
	return &hidden
}

// dropHiddenImports drops source from the hidden mailboxes whose address isn't in listed.
func (d *draft) dropHiddenImports(source string, listed map[api.ObjectName]bool) {
	for g := range d.view.Groups() {
		isListed := listed[api.ObjectName{Kind: ops.Mailbox, Name: g.Key()}] || listed[api.ObjectName{Kind: ops.Group, Name: g.Key()}]
		if g.Mailbox == nil || isListed {
			continue
		}
		if m, isStillNeeded := g.Mailbox.DropImport(source); !isStillNeeded {
			d.hiddenChanges[g.Key()] = nil
		} else if len(m.Sources) != len(g.Mailbox.Sources) {
			d.hiddenChanges[g.Key()] = &m
		}
	}
}

// planHiddenMailboxes restores the mailboxes whose forwarding ends, and rewrites
// the groups in which only the hidden mailbox changes. It must follow all other
// changes to addresses.
func (d *draft) planHiddenMailboxes() {
	after := d.newPlannedDirectory()
	for _, key := range slices.Sorted(maps.Keys(d.hiddenChanges)) {
		g, exists := d.view.Group(key, directory.CurrentVersion)
		next := g
		next.Mailbox = d.hiddenMailbox(key)
		if _, isWritten := after.groups[key]; exists && !isWritten && formatGroup(next) != formatGroup(g) {
			d.writeGroup(g, exists, next)
		}
	}

	d.opts.Mode = "" // "group set" may have to add a mailbox
	var unknown []string
	for _, key := range slices.Sorted(maps.Keys(after.groups)) {
		old, existed := d.view.Group(key, directory.CurrentVersion)
		next := after.groups[key]
		_, isTaken := after.Mailbox(key)
		endsForwarding := existed && !old.IncludesSelf() && (next == nil || next.IncludesSelf())
		// SMTP refuses an address with control characters, and so does a plan.
		if !endsForwarding || isTaken || directory.CheckAddressDomain(d.domainAfter, key) != nil ||
			strings.ContainsFunc(key, mail.IsControl) {
			continue
		}

		if m := d.hiddenMailbox(key); m != nil {
			d.writeMailbox(api.Mailbox{}, false /* exists */, *m)
			if next == nil {
				d.restoredKeys = append(d.restoredKeys, key)
			}
		} else if d.domainOf(key).RejectsUnlisted() && !old.IsCatchAll() {
			unknown = append(unknown, key)
		}
	}

	if len(unknown) > 0 && !d.view.Settings().Boundary.UsesFormat(2) {
		d.Warnf("there is no mailbox for %s; if a user should receive this mail, import the recipient list again",
			mail.Truncate(strings.Join(unknown, ", "), maxNameListBytes))
	}
}
