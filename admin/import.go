package admin

import (
	"cmp"
	"errors"
	"net/http"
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

// importDirectory loads domains, mailboxes, groups and databases from a document. A document with a source,
// such as a table of Postfix, is usually imported again and again by a timer, so no person sees an error. If
// such an import is refused because it needs "force", the consent of an administrator, the refusal is therefore
// stored. The command "check" reports it until an import of that source succeeds.
func (s *Server) importDirectory(r *http.Request, order api.ImportOrder) (c api.Change, err error) {
	v, as, err := s.openCurrentView(r.Context())
	if err != nil {
		return c, err
	}
	p, err := s.planImport(r, v, order)
	isOfSource := func(refusal tables.ImportRefusal) bool { return refusal.Source == order.Source }
	wasRefused := slices.ContainsFunc(slices.Collect(v.ImportRefusals()), isOfSource)
	v.Close() // before the commands are applied
	if err == nil {
		c, err = s.commitPlan(r, as, order.Order, p)
	}
	var problem *api.Problem
	refusal := tables.ImportRefusal{Source: order.Source, By: order.By}
	switch {
	case order.DryRun || order.Source == "":
		return c, err
	case errors.As(err, &problem) && problem.Forceable:
		refusal.Text = mail.Truncate(problem.Objects[0].Text, refusalMax)
		if more := len(problem.Objects) - 1; more > 0 {
			refusal.Text += ", and " + english.Plural(more, "more reason", "")
		}
	case err == nil && wasRefused: // a refusal without a text removes the stored refusal
	default: // a success with nothing to remove, or an error that "force" would not overcome
		return c, err
	}
	_, failed := s.propose(r.Context(), command.KindDirectory, command.Directory{Refused: []tables.ImportRefusal{refusal}})
	return c, cmp.Or(err, failed)
}

// refusalMax limits the bytes of the reason that is stored for a refused import.
const refusalMax = 500

// planImport adds the objects of a document, and changes those that differ. Other objects stay,
// except those that only earlier imports of the same source have added.
func (s *Server) planImport(r *http.Request, v *tables.View, order api.ImportOrder) (plan, error) {
	d := &directoryPlan{v: v, force: order.Force, database: order.Database, verifyCheck: s.newVerifyCheck(r, v)}
	doc := order.Document
	for _, x := range doc.Databases {
		if err := s.importDatabase(d, x, order.Order); err != nil {
			return plan{}, err
		}
	}
	d.addNextHops(doc.NextHops, nil)
	d.addDomains(doc.Domains, nil)
	if order.Source == "" { // a single import: its objects count as made by hand, and nothing is removed
		for _, m := range d.keepAliases(doc) {
			if m, ok := d.completeMailbox(m); ok {
				d.putMailbox(m)
			}
		}
		for _, g := range doc.Groups {
			d.putGroup(api.AddressGroup{Address: g.Address, Members: g.Members})
		}
	} else {
		if order.ListsRecipients && d.countImported(order.Source) == 0 {
			d.startLists(doc.Mailboxes)
		}
		own := d.dropForeign(doc, order.SkipForeign)
		d.importAddresses(own, order.Source)
	}
	return d.finishPlan()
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
	isUsed := func(alias string) bool { return used[api.Mailbox{Address: alias}.Key()] }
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
		used[(api.AddressGroup{Address: g.Address}).Key()] = true
	}
	return used
}

// importDatabase adds a database or the copies that it lacks, and changes copies that differ.
// Other copies stay.
// A copy is one of the servers that hold the mailboxes of the database. Its DataThrough is the time up to which it
// has all mail, which the replication reports again and again.
func (s *Server) importDatabase(d *directoryPlan, listed api.DocumentDatabase, order api.Order) error {
	old, exists := d.v.Database(listed.Name)
	wanted := withSettings(old, listed.Verify, listed.TestMailbox)
	op, name := ops.CopyAdd, old.Name
	if !exists {
		op, name = ops.Add, listed.Name
		d.newDatabases = append(d.newDatabases, listed.Name)
		d.plan.add(api.ChangeItem{Kind: ops.Database, Name: listed.Name, Action: ops.Add, To: formatSettings(wanted)})
	}
	d.verifyCheck.useDatabase(listed.Name, wanted.Verify, listed.Copies)
	if exists && (wanted.Verify != old.Verify || wanted.TestMailbox != old.TestMailbox) {
		p, err := d.verifyCheck.planSettings(old, wanted, order)
		if err != nil {
			return err
		}
		d.plan.add(p.items...)
		for _, st := range p.steps {
			d.plan.addStep(st.kind, st.body)
		}
	}
	var add, set []api.Copy
	for _, c := range listed.Copies {
		copyOp := op
		if known := old.Copy(c.Name); known != nil {
			copyOp = ops.CopySet
			if c.Addr == known.Addr { // a report may have updated the time since the file was written
				c.DataThrough = known.DataThrough
			}
		}
		item, err := describeCopyChange(old, copyOp, c)
		if err != nil {
			return err
		}
		item.Name = name + "/" + c.Name
		d.plan.add(item)
		switch item.Action {
		case ops.Add:
			add = append(add, c)
		case ops.Set:
			set = append(set, c)
		}
	}
	change := func(op ops.Op, copies []api.Copy) {
		d.plan.addStep(command.KindDatabase, command.DatabaseChange{
			Op:          op,
			Name:        name,
			Copies:      copies,
			By:          order.By,
			Reason:      order.Reason,
			Verify:      wanted.Verify,
			TestMailbox: wanted.TestMailbox,
		})
	}
	if !exists || len(add) > 0 {
		change(op, add)
	}
	if len(set) > 0 {
		change(ops.CopySet, set)
	}
	risks := warnRisks(d.v.Params(), []tables.Database{{Name: name, Copies: listed.Copies}})
	d.plan.warnings = append(d.plan.warnings, risks...)
	next := tables.Database{Name: name, Active: old.Active, Copies: listed.Copies}
	if !exists && len(listed.Copies) > 0 {
		next.Active = listed.Copies[0].Name
	}
	d.plan.warnings = append(d.plan.warnings, s.warnResends(d.v, next, slices.Concat(add, set))...)
	return nil
}
