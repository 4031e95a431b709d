package directory

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// importList plans to import the addresses in doc, which come from source.
func (d *draft) importList(doc api.Document, source Source) {
	d.listedKeys = usedAddresses(doc)
	for _, address := range source.Skipped {
		d.listedKeys[directory.AddressKey(address)] = true
	}

	if source.ListsRecipients {
		d.enableRecipientLists(doc.Mailboxes)
	}
	d.importAddresses(d.dropExternalAddresses(doc, source.SkipForeign), source.Name)
}

// importAddresses syncs the directory with an address list from another system,
// such as Postfix. source is the list's name. The request needs "force" to
// overwrite someone else's settings, or to remove or move many addresses (see
// guardImport).
//
// Each mailbox and group records the sources that added it, so that an import
// can remove its own stale entries without touching anyone else's. A manual one
// has no sources. If an import adds aliases to a manual mailbox, Sources lists
// that import and an unnamed source that stands for the administrator.
func (d *draft) importAddresses(doc api.Document, source string) {
	// docObjects identifies mailboxes only by their main addresses, whereas
	// docAddresses also includes their aliases.
	docObjects := objectKeys(doc)
	docAddresses := usedAddresses(doc)

	d.dropHiddenImports(source, docObjects)
	for _, m := range doc.Mailboxes {
		x := api.Mailbox{Address: m.Address, Database: m.Database, Aliases: m.Aliases}
		d.importMailbox(x, source, docAddresses)
	}
	for _, g := range doc.Groups {
		x := api.AddressGroup{Address: g.Address, Members: g.Members}
		d.importGroup(x, source, docAddresses)
	}

	// Drop this source from the mailboxes and groups it no longer lists. Those
	// that an administrator or another source also added are rewritten, and the
	// rest are removed.
	for m := range view.Mailboxes(d.view) {
		if docObjects[api.ObjectName{Kind: ops.Mailbox, Name: m.Key()}] || !slices.Contains(m.SourceNames(), source) {
			continue
		}
		if x, isStillNeeded := m.DropImport(source); isStillNeeded {
			d.writeMailbox(m, true /* exists */, x)
		} else {
			d.removeObject(ops.Mailbox, m.Address, true /* exists */, formatMailbox(m), m.Keys())
		}
	}

	for g := range d.view.Groups() {
		if docObjects[api.ObjectName{Kind: ops.Group, Name: g.Key()}] || !slices.Contains(g.Sources, source) {
			continue
		}
		x := g
		x.Sources = slices.DeleteFunc(slices.Clone(g.Sources), func(s string) bool { return s == source })
		if len(x.Sources) > 0 {
			d.writeGroup(g, true /* exists */, x)
		} else {
			d.removeObject(ops.Group, g.Address, true /* exists */, formatGroup(g), []string{g.Key()})
		}
	}
}

// enableRecipientLists makes each relay domain that appears in mailboxes reject
// addresses that aren't in the directory. Until then, a relay domain passes
// mail for any address on to its next hop.
//
// This only happens on a source's first import, when an administrator is
// watching. Otherwise, anyone who can edit the file could block mail for an
// entire domain. Finishing an interrupted first import requires "force", since
// it looks the same as if an administrator had turned the list off.
//
// Known limitation: sources are only recorded on the addresses they added. If a
// source has none, because it only lists manually created addresses or was
// emptied with "force", its next import looks like the first.
func (d *draft) enableRecipientLists(mailboxes []api.DocumentMailbox) {
	isFirst := CountImported(d.view, d.opts.Source.Name) == 0
	isLoadedButUnused := func(m api.DocumentMailbox) bool {
		old, _ := existingMailbox(d.view, m.Address)
		domain := d.domainOf(m.Address)
		return slices.Contains(old.SourceNames(), d.opts.Source.Name) && domain.Kind == api.Relay && !domain.ListedOnly
	}
	if !isFirst && !slices.ContainsFunc(mailboxes, isLoadedButUnused) {
		return
	}

	for _, m := range mailboxes {
		// Unlike d.view, domainOf reflects the changes planned so far, so each
		// domain is only changed once.
		if domain := d.domainOf(m.Address); domain.Kind == api.Relay && !domain.ListedOnly {
			domain.ListedOnly = true
			d.addDomains([]api.Domain{domain}, nil /* remove */)
			if isFirst {
				d.newlyRestrictedDomains = append(d.newlyRestrictedDomains, domain.Key())
			}
			d.Warnf("domain %s now has a recipient list; mail for unlisted addresses will no longer be relayed unchecked", domain.Name)
		}
	}
}

// dropExternalAddresses returns doc without the mailboxes, aliases and groups
// that our directory can't hold, such as contacts at other providers. Their
// domains are either unknown or relayed without a recipient list. Those
// addresses can still be group members. Each dropped address produces a warning
// if skip is set. Otherwise it makes the import fail.
func (d *draft) dropExternalAddresses(doc api.Document, skip bool) api.Document {
	isExternal := func(kind ops.Object, name, address string) bool {
		err := directory.CheckAddressDomain(d.domainAfter, address)
		switch {
		case err != nil && skip:
			d.Warnf("skipping %s: the directory does not list addresses for its domain", address)
		case err != nil:
			d.failInvalid(kind, name, err.Error()+"; use --skip-unsupported to skip addresses in external domains")
		}
		return err != nil
	}

	var mailboxes []api.DocumentMailbox
	for _, m := range doc.Mailboxes {
		m.Aliases = slices.DeleteFunc(m.Aliases, func(alias string) bool { return isExternal(ops.Mailbox, m.Address, alias) })
		if !isExternal(ops.Mailbox, m.Address, m.Address) {
			mailboxes = append(mailboxes, m)
		} else if len(m.Aliases) > 0 {
			d.Warnf("skipping %s along with mailbox %s", strings.Join(m.Aliases, ", "), m.Address)
		}
	}

	doc.Mailboxes = mailboxes
	doc.Groups = slices.DeleteFunc(doc.Groups, func(g api.DocumentGroup) bool { return isExternal(ops.Group, g.Address, g.Address) })
	return doc
}

// CountImported returns the number of addresses that were added by source. A
// manual mailbox's own address doesn't count, even if source also lists it.
func CountImported(v *tables.View, source string) (n int) {
	for m := range view.Mailboxes(v) {
		n += len(m.AliasesFrom(source))
		if slices.Contains(m.SourceNames(), source) && !m.IsManual() {
			n++
		}
	}
	for g := range v.Groups() {
		if slices.Contains(g.Sources, source) {
			n++
		}
	}
	return n
}

// importMailbox plans to add or update a mailbox on behalf of source.
func (d *draft) importMailbox(mailbox api.Mailbox, source string, docAddresses map[string]bool) {
	old, exists := knownMailbox(d.view, mailbox.Address)

	// A nil alias list tells MergeImport to keep the aliases that this source
	// added earlier. If the document now uses any of them elsewhere, list the
	// remaining ones explicitly instead.
	isUsed := func(alias string) bool { return docAddresses[directory.AddressKey(alias)] }
	ours := old.AliasesFrom(source)
	if mailbox.Aliases == nil && slices.ContainsFunc(ours, isUsed) {
		mailbox.Aliases = slices.DeleteFunc(slices.Clone(ours), isUsed)
	}

	// Sources that spell an address differently would take turns rewriting it.
	if exists && hasOtherSource(old.Sources, source) {
		mailbox.Address = old.Address
	}

	changesDatabase := exists && mailbox.Database != "" && !tables.SameName(mailbox.Database, old.Database)
	if changesDatabase && !d.opts.Force && hasOtherSource(old.Sources, source) {
		var otherImports []string // left empty to name the administrator
		if !old.IsManual() {
			otherImports = slices.DeleteFunc(old.SourceNames(), func(name string) bool { return name == source })
		}
		d.requireForceToOverwrite(ops.Mailbox, mailbox.Address, otherImports, "database "+old.Database)
	}

	next, ok := d.completeMailbox(mailbox)
	if !ok {
		return
	}
	// Merging is quadratic in the number of aliases, so avoid it if they're all ours and unchanged.
	if slices.Equal(ours, old.Aliases) && slices.Equal(ours, next.Aliases) && !hasOtherSource(old.Sources, source) {
		next.Sources = old.Sources
	} else {
		next = next.MergeImport(old, exists, source)
	}

	// A plain recipient list names every valid address without saying what kind
	// it is. If someone else has already made this one an alias or group, don't
	// turn it into a mailbox. The exception is a group that includes itself,
	// which needs the mailbox in order to keep a copy.
	stored, isStored := existingMailbox(d.view, mailbox.Address)
	isBareAddress := mailbox.Database == "" && mailbox.Aliases == nil
	staysHidden := exists && len(next.Aliases) == 0
	if !isStored && (isBareAddress || staysHidden) && d.isOthersAliasOrGroup(mailbox.Key(), source) {
		d.hiddenChanges[mailbox.Key()] = &next // only a group can store it
		return
	}
	d.writeMailbox(stored, isStored, next)
}

// importGroup plans to add or update a group on behalf of source. If an
// administrator or another source has already defined the group with the same
// members, they share it. Replacing it with different members requires "force".
func (d *draft) importGroup(group api.AddressGroup, source string, docAddresses map[string]bool) {
	// Don't let an imported group take over an alias that an administrator
	// added. For example, the stock /etc/aliases has a postmaster entry, but
	// that address is usually already a mailbox's alias.
	if m, ok := d.view.Mailbox(group.Key()); ok && m.HasManualAlias(group.Address) {
		d.Warnf("skipping %s: an administrator made it an alias of %s", group.Address, m.Address)
		return
	}

	if !d.makeRoomForForward(group, source) {
		return
	}

	d.warnAboutMembers(group, docAddresses)
	old, exists := d.view.Group(group.Key(), directory.CurrentVersion)
	isOurs := !exists || len(old.Sources) == 1 && old.Sources[0] == source
	switch isSame := slices.Equal(old.Members, group.Members); {
	case isOurs || !isSame && d.opts.Force:
		group.Sources = []string{source}
	case !isSame:
		d.requireForceToOverwrite(ops.Group, group.Address, old.Sources, "different members")
		return
	default: // someone else defined the same members, so share the group
		group.Sources = old.Sources // stays empty for a manual group, so that no import can remove it
		if len(group.Sources) > 0 && !slices.Contains(group.Sources, source) {
			group.Sources = append(slices.Clone(group.Sources), source)
		}
	}

	d.writeGroup(old, exists, group)
}

// makeRoomForForward reports whether group can be imported from source. It can't
// if it would divert all mail from a mailbox that someone else added, unless the
// import is forced, which hides that mailbox. One user's forwarding must not
// keep the rest of the list from being imported, so we skip the group instead
// of failing.
func (d *draft) makeRoomForForward(group api.AddressGroup, source string) bool {
	m, exists := existingMailbox(d.view, group.Address)
	if !exists || group.IncludesSelf() {
		return true
	}
	if !hasOtherSource(m.Sources, source) { // importAddresses removes it, but the forwarding may be temporary
		m.Aliases = nil
		d.hiddenChanges[m.Key()] = new(m.KeepSources(m))
		return true
	}

	advice := "to keep no copy, import the file with --force"
	switch {
	case len(m.Aliases) > 0: // removing the mailbox would drop them
		advice = "to keep no copy, use the members column of its CSV file, or remove the mailbox and forward each of its aliases too"
	// If source used to list the mailbox too, importAddresses rewrites it, so
	// only a later import can remove it.
	case d.opts.Force && !slices.Contains(m.SourceNames(), source):
		d.removeObject(ops.Mailbox, m.Address, true /* exists */, formatMailbox(m), m.Keys())
		d.hiddenChanges[m.Key()] = &m
		d.Warnf("mailbox %s is replaced by forwarding, and will receive no more mail", m.Address)
		return true
	}

	text := fmt.Sprintf("skipping the forwarding of %s, which belongs to a mailbox; to keep a copy there, add the address to its own targets; %s",
		group.Address, advice)
	d.Warn(text)
	d.skippedForwards = append(d.skippedForwards, text)
	return false
}

// warnAboutMembers warns about group members that are at other providers or
// don't exist. Mail for a nonexistent member is accepted and then bounces, but
// it isn't an error because another import may add the member later.
func (d *draft) warnAboutMembers(x api.AddressGroup, docAddresses map[string]bool) {
	var outside []string
	for _, member := range x.Members {
		a, err := mail.ParseAddress(member)
		if err != nil || docAddresses[directory.AddressKey(member)] {
			continue // writeGroup reports an invalid address, and one in the document is about to exist
		}

		var r *mail.Reply
		switch {
		// The member's domain isn't in the directory.
		case d.domainOf(member).Name == "":
			outside = append(outside, member)
		case a.Local == directory.Wildcard: // *@DOMAIN means the same user in DOMAIN, so there's no single address to check
		case errors.As(directory.Verify(d.view, a, true /* mayRelay */), &r) && r.Permanent():
			d.Warnf("group %s: mail for %s will bounce because that member is not in the directory yet (%s)",
				x.Address, member, r)
		}
	}

	if len(outside) > 0 {
		d.Warnf("%s forwards to %s; providers that check SPF may reject this mail unless your relay rewrites senders (SRS)",
			x.Address, mail.Truncate(strings.Join(outside, ", "), maxNameListBytes))
	}
}

// requireForceToOverwrite records that "force" is needed to overwrite a setting
// made by sources, or by an administrator if sources is empty. Planning
// continues, and the finished plan is rejected unless it's forced. setting
// describes the existing value.
func (d *draft) requireForceToOverwrite(kind ops.Object, name string, sources []string, setting string) {
	who := "an administrator"
	if len(sources) > 0 {
		who = "the import from " + strings.Join(sources, ", ")
	}
	d.requireForce(kind, name, "%s %s: %s already assigned it %s", kind, name, who, setting)
}

// hasOtherSource reports whether a mailbox with the given sources belongs, at
// least in part, to an administrator or to an import other than source.
func hasOtherSource(sources []directory.Source, source string) bool {
	return len(sources) == 0 || slices.ContainsFunc(sources, func(s directory.Source) bool { return s.Name != source })
}

// isOthersAliasOrGroup reports whether key is an alias or group that belongs,
// at least in part, to someone other than source. It ignores groups that include
// themselves. key must not be a mailbox's main address, because view.Mailbox
// matches those as well as aliases.
func (d *draft) isOthersAliasOrGroup(key, source string) bool {
	if g, ok := d.view.Group(key, directory.CurrentVersion); ok {
		return !g.IncludesSelf() && !slices.Equal(g.Sources, []string{source})
	}
	m, ok := d.view.Mailbox(key)
	return ok && hasOtherSource(m.Sources, source)
}
