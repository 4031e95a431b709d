package admin

import (
	"cmp"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail/ops"
)

// Administrators keep an exported document in version control, and import it after each change. The document may be
// older than the last failover, so it has only settings. An import never chooses the active copy, ends a suspension, or
// says up to which time a copy is complete.

// surplus has what the boundary has and a document lacks.
type surplus struct {
	parameters []string // these differ from their default
	databases  []tables.Database
	copies     map[string][]string // by the name of a database, as the document spells it
	objects    []api.ObjectName    // these are objects of the directory
}

// findSurplus returns what an import must remove. Without Prune that is nothing, and each object gets a warning instead.
// It ignores the kinds of objects for which the document has no list, and the addresses that lists with a source keep.
func (d *directoryPlan) findSurplus(order api.ImportOrder) (s surplus) {
	if order.Source != "" {
		return s
	}

	doc, v := order.Document, d.v
	removes := func(kind ops.Object, name string, isLacking bool) bool {
		if isLacking && !order.Prune {
			d.warnf("%s %s is not in the file; use --prune to remove it", kind, name)
		}
		return isLacking && order.Prune
	}

	for _, x := range params.Parameters {
		_, isListed := doc.Parameters[x.Name]
		if removes(ops.Parameter, x.Name, doc.Parameters != nil && !isListed && changesParameter(v, x.Name, "")) {
			s.parameters = append(s.parameters, x.Name)
		}
	}

	s.copies = map[string][]string{}
	for x := range v.Databases() {
		i := slices.IndexFunc(doc.Databases, func(listed api.DocumentDatabase) bool { return tables.SameName(listed.Name, x.Name) })
		if i < 0 {
			if removes(ops.Database, x.Name, doc.Databases != nil) {
				s.databases = append(s.databases, x)
			}
			continue
		}
		listed := tables.Database{Name: doc.Databases[i].Name, Copies: doc.Databases[i].Copies}
		for _, c := range x.Copies {
			if removes(ops.Copy, x.Name+"/"+c.Name, listed.Copies != nil && listed.Copy(c.Name) == nil) {
				s.copies[listed.Name] = append(s.copies[listed.Name], c.Name)
			}
		}
	}

	listed := listObjectKeys(doc)
	check := func(kind ops.Object, name, key string, hasList bool) {
		if removes(kind, name, hasList && !listed[api.ObjectName{Kind: kind, Name: key}]) {
			s.objects = append(s.objects, api.ObjectName{Kind: kind, Name: name})
		}
	}
	for x := range v.NextHops() {
		check(ops.NextHop, x.Address, strings.ToLower(x.Address), doc.NextHops != nil)
	}
	for x := range v.Domains() {
		check(ops.Domain, x.Name, x.Key(), doc.Domains != nil)
	}
	for x := range uniqueMailboxes(v) {
		check(ops.Mailbox, x.Address, x.Key(), doc.Mailboxes != nil && x.IsByHand())
	}
	for x := range v.Groups() {
		check(ops.Group, x.Address, x.Key(), doc.Groups != nil && len(x.Sources) == 0)
	}

	return s
}

// listObjectKeys returns the kinds and keys of the objects of the directory that a document has.
func listObjectKeys(doc api.Document) map[api.ObjectName]bool {
	listed := map[api.ObjectName]bool{}
	for _, x := range doc.NextHops {
		listed[api.ObjectName{Kind: ops.NextHop, Name: strings.ToLower(x.Address)}] = true
	}
	for _, x := range doc.Domains {
		listed[api.ObjectName{Kind: ops.Domain, Name: x.Key()}] = true
	}
	for _, x := range doc.Mailboxes {
		listed[api.ObjectName{Kind: ops.Mailbox, Name: directory.AddressKey(x.Address)}] = true
	}
	for _, x := range doc.Groups {
		listed[api.ObjectName{Kind: ops.Group, Name: directory.AddressKey(x.Address)}] = true
	}
	return listed
}

// changesParameter reports whether a value differs from the present one, or is invalid. An empty value is the default.
func changesParameter(v *tables.View, name, value string) bool {
	x, ok := params.FindParameter(name)
	next := v.Params()
	return !ok || x.Set(&next, cmp.Or(value, x.Default)) != nil || x.Text(next) != x.Text(v.Params())
}

// importParameters plans the parameters that differ. The others are left out, so that they follow a new default.
func importParameters(p *plan, order api.ImportOrder, lacking surplus) (shortensHoldTime bool, err error) {
	set := map[string]string{}
	for name, value := range order.Document.Parameters {
		if changesParameter(p.v, name, value) {
			set[name] = value
		}
	}
	for _, name := range lacking.parameters {
		set[name] = ""
	}
	if len(set) == 0 {
		return false, nil
	}
	return planValues(p, set, order.Consent)
}

// newImportedPut returns the command for a database of a document.
func (d *directoryPlan) newImportedPut(x api.DocumentDatabase, lacking surplus) command.DatabaseChange {
	present, exists := d.v.Database(x.Name)
	put := command.DatabaseChange{Name: x.Name, Verify: x.Verify, TestMailbox: x.TestMailbox, RemoveCopies: lacking.copies[x.Name]}
	for _, c := range x.Copies {
		c.DataThrough = 0 // so the known time stays, unless the address changes

		// A file cannot show that a server has the mail of a database. The server may be unknown here, or its replication
		// may have failed since the export. Only a new database has no mail that a copy could lack.
		old := present.Copy(c.Name)
		wasLive := old != nil && old.Live && old.Addr == c.Addr
		if c.Live && exists && !wasLive {
			c.Live = false
			d.warnf(`copy %s/%s is imported without live replication; if it is in sync, use "database copy set"`, x.Name, c.Name)
		}
		put.Copies = append(put.Copies, c)
	}
	return put
}
