package admin

import (
	"cmp"
	"errors"
	"slices"

	"mailraft/admin/api"
	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"

	"github.com/dustin/go-humanize/english"
)

// importDirectory loads parameters, databases, domains, mailboxes and groups from a document. A document with a source,
// such as a table of Postfix, is usually imported again and again by a timer, so no person sees an error. If
// such an import is refused because it needs "force", the consent of an administrator, the refusal is therefore
// stored. The command "check" reports it until an import of that source succeeds.
func importDirectory(c *call, order api.ImportOrder) (change api.Change, err error) {
	if err := c.openCurrentView(); err != nil {
		return change, err
	}

	p := &plan{call: c}
	err = planImport(p, order)
	isOfSource := func(refusal tables.ImportRefusal) bool { return refusal.Source == order.Source }
	wasRefused := slices.ContainsFunc(slices.Collect(c.v.ImportRefusals()), isOfSource)
	if err == nil {
		change, err = p.commit()
	}

	// Decide whether a refusal must be stored or removed.
	var problem *api.Problem
	refusal := tables.ImportRefusal{Source: order.Source, By: order.By}
	switch {
	case order.DryRun || order.Source == "":
		return change, err
	case errors.As(err, &problem) && problem.Forceable:
		refusal.Text = mail.Truncate(problem.Objects[0].Text, refusalMax)
		if more := len(problem.Objects) - 1; more > 0 {
			refusal.Text += " (and " + english.Plural(more, "more reason", "") + ")"
		}
	case err == nil && wasRefused: // a refusal without a text removes the stored refusal
	default: // a success with nothing to remove, or an error that "force" would not overcome
		return change, err
	}

	_, failed := c.propose(command.KindDirectory, command.Directory{Refused: []tables.ImportRefusal{refusal}})
	return change, cmp.Or(err, failed)
}

// refusalMax limits the bytes of the reason that is stored for a refused import.
const refusalMax = 500

// planImport adds the objects of a document, and changes those that differ. With a source, it removes the addresses that
// only earlier imports of this source have added. Without one, the document has the settings of the boundary.
func planImport(p *plan, order api.ImportOrder) error {
	if order.Prune && order.Source != "" {
		return api.BadRequestf("--prune only applies to the output of \"directory export\" and cannot be combined with --source")
	}

	d := &directoryPlan{
		plan:        p,
		force:       order.Force,
		verifyCheck: newVerifyCheck(p.call),
		isImport:    true,
		database:    order.Database,
		source:      order.Source,
	}
	doc := order.Document
	surplus := d.findSurplus(order)

	parameters := &plan{call: p.call}
	shortensHoldTime, err := importParameters(parameters, order, surplus)
	if err != nil {
		return err
	}
	// No copy may lag by more than the hold time. So a longer hold time comes before the copies, and a shorter one last.
	if !shortensHoldTime {
		p.extend(parameters)
	}

	for _, x := range doc.Databases {
		put := d.newImportedPut(x, surplus)
		d.guardCopies(put)
		if err := p.putDatabase(d.verifyCheck, put); err != nil {
			return err
		}
	}

	d.addNextHops(doc.NextHops, surplus.objects)
	d.addDomains(doc.Domains, surplus.objects)
	if order.Source == "" { // its objects count as made by hand
		for _, m := range d.keepAliases(doc) {
			if m, ok := d.completeMailbox(m); ok {
				d.putMailbox(m)
			}
		}
		for _, g := range doc.Groups {
			d.putGroup(api.AddressGroup{Address: g.Address, Members: g.Members})
		}
		d.removeAddresses(surplus.objects)
	} else {
		if order.ListsRecipients && d.countImported(order.Source) == 0 {
			d.startLists(doc.Mailboxes)
		}
		own := d.dropForeign(doc, order.SkipForeign)
		d.importAddresses(own, order.Source)
	}

	if err := d.finishPlan(); err != nil {
		return err
	}

	for _, x := range surplus.databases {
		p.removeDatabase(x)
	}
	if shortensHoldTime {
		p.extend(parameters)
	}

	if len(doc.Parameters)+len(doc.Databases) > 0 { // so that a refusal of the state machine leaves no half of the settings
		_, err = p.trySteps(p.steps)
	}
	return err
}

// completeMailbox chooses the database for a mailbox that names none. An existing mailbox stays in its
// database. A new mailbox gets the database of the import, or else of its domain, or none in a relay domain. If its
// domain cannot have mailboxes, completeMailbox notes a problem and returns false.
func (d *directoryPlan) completeMailbox(m api.Mailbox) (api.Mailbox, bool) {
	if m.Database != "" {
		return m, true
	}
	if old, ok := d.findMailbox(m.Address); ok {
		m.Database = old.Database
		return m, true
	}
	if err := directory.CheckHome(fsm.DomainsAfter(d.v.Tables, d.domains), m.Address); err != nil {
		d.failObject(ops.Mailbox, m.Address, err.Error())
		return m, false
	}
	if domain := d.findHome(m.Address); domain.Kind == api.Accepted {
		m.Database = cmp.Or(d.database, domain.Database)
	}
	return m, true
}

// keepAliases returns the mailboxes of a document. A mailbox without a list of aliases keeps its
// existing aliases, unless the document uses them for something else.
func (d *directoryPlan) keepAliases(doc api.Document) []api.Mailbox {
	used := usedAddresses(doc)
	isUsed := func(alias string) bool { return used[directory.AddressKey(alias)] }
	mailboxes := make([]api.Mailbox, len(doc.Mailboxes))
	for i, m := range doc.Mailboxes {
		mailboxes[i] = api.Mailbox{Address: m.Address, Database: m.Database, Aliases: m.Aliases}
		if old, exists := d.findMailbox(m.Address); exists && m.Aliases == nil {
			mailboxes[i].Aliases = slices.DeleteFunc(slices.Clone(old.Aliases), isUsed)
		}
	}
	return mailboxes
}

// usedAddresses returns the keys of all addresses of mailboxes and groups in a document.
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
