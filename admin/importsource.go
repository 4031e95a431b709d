package admin

import (
	"errors"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// importAddresses keeps the directory in step with a list in another system, such as Postfix. The name of that
// list is its source, and each mailbox and group remembers which sources have added it. So an import can
// remove what its own source no longer lists, and leave alone what an administrator or another source has set.
//
// The rules:
//
//  1. The objects in the document are added or changed.
//  2. An object of this source that is no longer in the document is removed. If an administrator or another source
//     has added it too, it stays, and only loses this source.
//  3. The import needs consent ("force" in the order) to overwrite what others have set, or to remove or move
//     many addresses (see guardImport).
func (d *directoryPlan) importAddresses(doc api.Document, source string) {
	listed := listObjectKeys(doc)
	used := usedAddresses(doc)

	for _, m := range doc.Mailboxes {
		x := api.Mailbox{Address: m.Address, Database: m.Database, Aliases: m.Aliases}
		d.importMailbox(x, source, used)
	}
	for _, g := range doc.Groups {
		x := api.AddressGroup{Address: g.Address, Members: g.Members}
		d.importGroup(x, source, used)
	}

	// Withdraw this source from the mailboxes and groups that it no longer lists.
	for m := range uniqueMailboxes(d.v) {
		if listed[api.ObjectName{Kind: ops.Mailbox, Name: m.Key()}] || !slices.Contains(m.SourceNames(), source) {
			continue
		}
		if x, hasOtherSources := m.DropImport(source); hasOtherSources {
			d.writeMailbox(m, true, x)
		} else {
			d.removeObject(ops.Mailbox, m.Address, true, formatMailbox(m), m.Keys())
		}
	}

	for g := range d.v.Groups() {
		if listed[api.ObjectName{Kind: ops.Group, Name: g.Key()}] || !slices.Contains(g.Sources, source) {
			continue
		}
		x := g
		x.Sources = slices.DeleteFunc(slices.Clone(g.Sources), func(s string) bool { return s == source })
		if len(x.Sources) > 0 {
			d.writeGroup(g, true, x)
		} else {
			d.removeObject(ops.Group, g.Address, true, formatGroup(g), []string{g.Key()})
		}
	}
}

// startLists gives a list to the relay domains of the mailboxes, so that their other addresses are refused. Only the
// first import of a source does this, because an administrator watches it. If later imports did so too, the author
// of the file could cut off the mail of a whole domain.
func (d *directoryPlan) startLists(mailboxes []api.DocumentMailbox) {
	for _, m := range mailboxes {
		if domain := d.findHome(m.Address); domain.Kind == api.Relay && !domain.HasList {
			domain.HasList = true
			d.addDomains([]api.Domain{domain}, nil)
			d.newLists = append(d.newLists, domain.Key())
			d.warnf("domain %s now has a recipient list; mail for unlisted addresses will no longer be relayed unchecked", domain.Name)
		}
	}
}

// dropForeign returns the document without the addresses of other people's domains, such as contacts. They can still be
// members of groups. Each dropped address is a warning if skip is set, and otherwise a problem.
func (d *directoryPlan) dropForeign(doc api.Document, skip bool) api.Document {
	domains := fsm.DomainsAfter(d.v.Tables, d.domains)
	isForeign := func(kind ops.Object, name, address string) bool {
		err := directory.CheckHome(domains, address)
		switch {
		case err != nil && skip:
			d.warnf("skipping %s: the directory does not list addresses for its domain", address)
		case err != nil:
			d.failObject(kind, name, err.Error()+"; use --skip-unsupported to skip addresses in external domains")
		}
		return err != nil
	}

	var mailboxes []api.DocumentMailbox
	for _, m := range doc.Mailboxes {
		m.Aliases = slices.DeleteFunc(m.Aliases, func(alias string) bool { return isForeign(ops.Mailbox, m.Address, alias) })
		if !isForeign(ops.Mailbox, m.Address, m.Address) {
			mailboxes = append(mailboxes, m)
		} else if len(m.Aliases) > 0 {
			d.warnf("skipping %s along with mailbox %s", strings.Join(m.Aliases, ", "), m.Address)
		}
	}

	doc.Mailboxes = mailboxes
	doc.Groups = slices.DeleteFunc(doc.Groups, func(g api.DocumentGroup) bool { return isForeign(ops.Group, g.Address, g.Address) })
	return doc
}

// countImported returns the number of addresses that a source has added.
func (d *directoryPlan) countImported(source string) (n int) {
	for m := range uniqueMailboxes(d.v) {
		n += len(m.AliasesFrom(source))
		if slices.Contains(m.SourceNames(), source) && !m.IsByHand() {
			n++
		}
	}
	for g := range d.v.Groups() {
		if slices.Contains(g.Sources, source) {
			n++
		}
	}
	return n
}

// importMailbox plans to add or change a mailbox of a source. used has the keys of all addresses in its
// document.
func (d *directoryPlan) importMailbox(mailbox api.Mailbox, source string, used map[string]bool) {
	old, exists := d.findMailbox(mailbox.Address)

	// Without a list of aliases the mailbox keeps its aliases, except those that the document uses elsewhere.
	isUsed := func(alias string) bool { return used[directory.AddressKey(alias)] }
	ours := old.AliasesFrom(source)
	if mailbox.Aliases == nil && slices.ContainsFunc(ours, isUsed) {
		mailbox.Aliases = slices.DeleteFunc(slices.Clone(ours), isUsed)
	}

	isBareAddress := mailbox.Database == "" && mailbox.Aliases == nil
	if !exists && isBareAddress && d.isForeignAliasOrGroup(mailbox.Key(), source) {
		return // a list of valid addresses does not tell a mailbox from an alias or a group
	}

	changesDatabase := exists && mailbox.Database != "" && !tables.SameName(mailbox.Database, old.Database)
	if changesDatabase && !d.force && hasOtherCreator(old.Sources, source) {
		d.addConflict(ops.Mailbox, mailbox.Address, old.SourceNames(), "database "+old.Database)
	}

	if x, ok := d.completeMailbox(mailbox); ok {
		d.writeMailbox(old, exists, x.MergeImport(old, exists, source))
	}
}

// importGroup plans to add or change a group of a source. A group that an administrator or another source has
// set is shared if its members are the same, and otherwise replaced only with "force".
func (d *directoryPlan) importGroup(group api.AddressGroup, source string, used map[string]bool) {
	// The standard /etc/aliases has a line for postmaster, but that address usually is an alias of a mailbox already.
	if m, ok := d.v.Mailbox(group.Key()); ok && m.HasAliasByHand(group.Address) {
		d.warnf("skipping %s: an administrator made it an alias of %s", group.Address, m.Address)
		return
	}

	d.checkMembers(group, used)
	old, exists := d.v.Group(group.Key(), directory.CurrentVersion)
	isOurs := !exists || len(old.Sources) == 1 && old.Sources[0] == source
	switch isSame := slices.Equal(old.Members, group.Members); {
	case isOurs || !isSame && d.force:
		group.Sources = []string{source}
	case !isSame:
		d.addConflict(ops.Group, group.Address, old.Sources, "different members")
		return
	default: // others have set the same members, so the group is shared
		group.Sources = old.Sources // empty for a group of an administrator, which no import may remove
		if len(group.Sources) > 0 && !slices.Contains(group.Sources, source) {
			group.Sources = append(slices.Clone(group.Sources), source)
		}
	}

	d.writeGroup(old, exists, group)
}

// checkMembers warns of members that do not exist, because mail for the group would be accepted and then
// bounce. It is no error, because another import may still add these members. used has the keys of all
// addresses in the document. checkMembers also warns of members at other providers.
func (d *directoryPlan) checkMembers(x api.AddressGroup, used map[string]bool) {
	var outside []string
	for _, member := range x.Members {
		a, err := mail.ParseAddress(member)
		if err != nil || used[directory.AddressKey(member)] {
			continue // writeGroup reports invalid addresses
		}

		var r *mail.Reply
		switch {
		case d.findHome(member).Name == "":
			outside = append(outside, member)
		case a.Local == directory.Wildcard: // the target of an alias domain
		case errors.As(directory.Verify(d.v, a, true), &r) && r.Permanent():
			d.warnf("group %s: mail for %s will bounce because that member is not in the directory yet (%s)",
				x.Address, member, r)
		}
	}

	if len(outside) > 0 {
		d.warnf("%s forwards to %s; providers that check SPF may reject this mail unless your relay rewrites senders (SRS)",
			x.Address, mail.Truncate(strings.Join(outside, ", "), namesMax))
	}
}

// addConflict asks for consent to replace what an administrator or another source has set.
func (d *directoryPlan) addConflict(kind ops.Object, name string, sources []string, has string) {
	who := "an administrator"
	if len(sources) > 0 {
		who = "the import from " + strings.Join(sources, ", ")
	}
	d.requireForce(kind, name, "%s %s: %s already assigned it %s", kind, name, who, has)
}

// hasOtherCreator reports whether an administrator or another import has created a mailbox.
func hasOtherCreator(sources []directory.Source, source string) bool {
	return len(sources) == 0 || slices.ContainsFunc(sources, func(s directory.Source) bool { return s.Name != source })
}

// isForeignAliasOrGroup reports whether an address is an alias or a group that the source has not added.
func (d *directoryPlan) isForeignAliasOrGroup(key, source string) bool {
	if g, ok := d.v.Group(key, directory.CurrentVersion); ok {
		return !slices.Equal(g.Sources, []string{source})
	}
	m, ok := d.v.Mailbox(key)
	return ok && hasOtherCreator(m.Sources, source)
}
