package admin

import (
	"cmp"
	"slices"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail/ops"
)

// This file handles importing a settings document, which administrators
// typically export once, keep in version control, and import after each edit.
//
// The document may predate the last failover, so an import only changes
// settings. It never selects the active copy, resumes automatic failover or
// sets a copy's data-through time.

// surplus lists the things that exist in the cluster but are missing from a document.
type surplus struct {
	parameters []string // only those with non-default values
	databases  []tables.Database
	copies     map[string][]string // keyed by database name as spelled in the document
	objects    []api.ObjectName    // next hops, domains, mailboxes and groups
}

// findSurplus returns what the import should remove. Unless req.Prune is set,
// the result is empty and each candidate gets a warning instead.
//
// If the document omits a list (nil), all objects of that kind are kept,
// whereas an empty list makes them all surplus. Addresses that were imported
// from a source are kept too. If req is itself an import from a source, there's
// no surplus.
func (d *directoryPlan) findSurplus(req api.ImportRequest) (s surplus) {
	if req.Source != "" {
		return s
	}

	doc, v := req.Document, d.view
	// shouldRemove reports whether to remove an existing object. If only the
	// lack of --prune prevents that, it adds a warning.
	shouldRemove := func(kind ops.Object, name string, isMissing bool) bool {
		if isMissing && !req.Prune {
			d.warnf("%s %s is not in the file; use --prune to remove it", kind, name)
		}
		return isMissing && req.Prune
	}

	for _, x := range params.Parameters {
		_, isListed := doc.Parameters[x.Name]
		// A parameter is only surplus if resetting it to the default ("") would
		// change it.
		if shouldRemove(ops.Parameter, x.Name, doc.Parameters != nil && !isListed && changesParameter(v, x.Name, "")) {
			s.parameters = append(s.parameters, x.Name)
		}
	}

	s.copies = map[string][]string{}
	for x := range v.Databases() {
		i := slices.IndexFunc(doc.Databases, func(listed api.DocumentDatabase) bool { return tables.SameName(listed.Name, x.Name) })
		if i < 0 {
			if shouldRemove(ops.Database, x.Name, doc.Databases != nil) {
				s.databases = append(s.databases, x)
			}
			continue
		}
		listed := tables.Database{Name: doc.Databases[i].Name, Copies: doc.Databases[i].Copies}
		for _, c := range x.Copies {
			if shouldRemove(ops.Copy, x.Name+"/"+c.Name, listed.Copies != nil && listed.Copy(c.Name) == nil) {
				s.copies[listed.Name] = append(s.copies[listed.Name], c.Name)
			}
		}
	}

	listed := objectKeys(doc)
	addIfSurplus := func(kind ops.Object, name, key string, listedOnly bool) {
		if shouldRemove(kind, name, listedOnly && !listed[api.ObjectName{Kind: kind, Name: key}]) {
			s.objects = append(s.objects, api.ObjectName{Kind: kind, Name: name})
		}
	}
	for x := range v.NextHops() {
		addIfSurplus(ops.NextHop, x.Address, x.Key(), doc.NextHops != nil)
	}
	for x := range v.Domains() {
		addIfSurplus(ops.Domain, x.Name, x.Key(), doc.Domains != nil)
	}
	for x := range uniqueMailboxes(v) {
		addIfSurplus(ops.Mailbox, x.Address, x.Key(), doc.Mailboxes != nil && x.IsManual())
	}
	for x := range v.Groups() {
		addIfSurplus(ops.Group, x.Address, x.Key(), doc.Groups != nil && len(x.Sources) == 0)
	}

	return s
}

// objectKeys returns the set of directory objects in doc. Each one's Name is
// its key, so that differences in spelling such as case don't matter.
func objectKeys(doc api.Document) map[api.ObjectName]bool {
	listed := map[api.ObjectName]bool{}
	for _, x := range doc.NextHops {
		listed[api.ObjectName{Kind: ops.NextHop, Name: x.Key()}] = true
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

// changesParameter reports whether value differs from the parameter's current
// value. An empty value means the default. It also returns true if the name or
// value is invalid, so that planning the change reports the error.
func changesParameter(v *tables.View, name, value string) bool {
	x, ok := params.Lookup(name)
	next := v.Params()
	return !ok || x.Set(&next, cmp.Or(value, x.Default)) != nil || x.Text(next) != x.Text(v.Params())
}

// importParameters plans to set the parameters that differ from the document,
// and to reset the surplus ones. Unchanged parameters aren't set explicitly, so
// they'll pick up any future change to their defaults. A change that would
// destroy mail requires req.Confirm.
//
// It reports whether the plan shortens safety-net-hold-time. If so, the caller
// must change the database copies first, because a copy's deliberate lag must
// never exceed the hold time.
func importParameters(p *plan, req api.ImportRequest, extra surplus) (shortensHoldTime bool, err error) {
	set := map[string]string{}
	for name, value := range req.Document.Parameters {
		if changesParameter(p.view, name, value) {
			set[name] = value
		}
	}
	for _, name := range extra.parameters {
		set[name] = ""
	}
	if len(set) == 0 {
		return false, nil
	}
	return planValues(p, set, req.Confirm)
}

// importDatabases plans to add or update databases. Turning off recipient
// verification rejects every address that isn't listed yet, so those steps are
// returned separately, to be committed after the addresses.
func (d *directoryPlan) importDatabases(databases []api.DocumentDatabase, extra surplus) (*plan, error) {
	last := &plan{call: d.call}
	for _, x := range databases {
		put := d.importDatabaseCommand(x, extra)
		d.guardCopies(put)

		current, _ := d.view.Database(x.Name)
		stopsVerifying := current.Verify && x.Verify != nil && !*x.Verify
		if stopsVerifying {
			put.Verify = nil
		}
		err := d.putDatabase(d.verifyCheck, put)
		if err == nil && stopsVerifying {
			err = last.putDatabase(d.verifyCheck, command.DatabaseChange{Name: x.Name, Verify: x.Verify})
		}
		if err != nil {
			return nil, err
		}
	}
	return last, nil
}

// importDatabaseCommand returns the command that creates or updates database x.
// If x omits Verify or TestMailbox, that setting is left unchanged. A copy that
// x lists has its settings replaced, and one that x omits is kept unless it's
// in extra.
func (d *directoryPlan) importDatabaseCommand(x api.DocumentDatabase, extra surplus) command.DatabaseChange {
	current, exists := d.view.Database(x.Name)
	put := command.DatabaseChange{Name: x.Name, Verify: x.Verify, TestMailbox: x.TestMailbox, RemoveCopies: extra.copies[x.Name]}
	for _, c := range x.Copies {
		c.DataThrough = 0 // keeps the stored time, except that a passive copy with a new address starts with none

		// Don't trust a file's claim that a copy is live, which would make us
		// assume that it's in sync whenever it's healthy. The server may be new
		// to us, or its replication may have broken since the export. The
		// exception is a new database, which has no mail that the copy could be
		// missing.
		old := current.Copy(c.Name)
		wasLive := old != nil && old.Live && old.Addr == c.Addr
		if c.Live && exists && !wasLive {
			c.Live = false
			d.warnf(`copy %s/%s is imported without live replication; if it is in sync, use "database copy set"`, x.Name, c.Name)
		}
		put.Copies = append(put.Copies, c)
	}
	return put
}
