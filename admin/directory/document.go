package directory

import (
	"cmp"
	"fmt"
	"slices"

	"mailraft/admin/api"
	"mailraft/admin/planning"
	"mailraft/admin/view"
	"mailraft/fsm/command"
	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
)

// This file handles importing a settings document, which administrators
// typically export once, keep in version control, and import after each edit.
//
// The document may predate the last failover, so an import only changes
// settings. It never selects the active copy, resumes automatic failover or
// sets a copy's data-through time.

// FindSurplus returns what exists in the cluster but is missing from doc. Unless
// prune is set, the result is empty and each candidate gets a warning instead.
//
// If the document omits a list (nil), all objects of that kind are kept,
// whereas an empty list makes them all surplus. Addresses that were imported
// from a source are kept too.
func FindSurplus(v *tables.View, doc api.Document, prune bool) (s Removals, warnings []string) {
	// shouldRemove reports whether to remove an existing object. If only the
	// lack of --prune prevents that, it adds a warning.
	shouldRemove := func(kind ops.Object, name string, isMissing bool) bool {
		if isMissing && !prune {
			warnings = append(warnings, fmt.Sprintf("%s %s is not in the file; use --prune to remove it", kind, name))
		}
		return isMissing && prune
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
			s.Objects = append(s.Objects, api.ObjectName{Kind: kind, Name: name})
		}
	}
	for _, x := range v.Applications() {
		addIfSurplus(ops.Application, x.Name, x.Key(), doc.Applications != nil)
	}
	for x := range v.NextHops() {
		addIfSurplus(ops.NextHop, string(x.Address), string(x.Key()), doc.NextHops != nil)
	}
	for x := range v.Domains() {
		addIfSurplus(ops.Domain, x.Name, x.Key(), doc.Domains != nil)
	}
	for x := range view.Mailboxes(v) {
		addIfSurplus(ops.Mailbox, x.Address, x.Key(), doc.Mailboxes != nil && x.IsManual())
	}
	for x := range v.Groups() {
		addIfSurplus(ops.Group, x.Address, x.Key(), doc.Groups != nil && len(x.Sources) == 0)
	}

	return s, warnings
}

// objectKeys returns the set of directory objects in doc. Each one's Name is
// its key, so that differences in spelling such as case don't matter.
func objectKeys(doc api.Document) map[api.ObjectName]bool {
	listed := map[api.ObjectName]bool{}
	for _, x := range doc.Applications {
		listed[api.ObjectName{Kind: ops.Application, Name: x.Key()}] = true
	}
	for _, x := range doc.NextHops {
		listed[api.ObjectName{Kind: ops.NextHop, Name: string(x.Key())}] = true
	}
	for _, x := range doc.Domains {
		listed[api.ObjectName{Kind: ops.Domain, Name: x.Key()}] = true
	}
	for _, x := range doc.Mailboxes {
		listed[api.ObjectName{Kind: ops.Mailbox, Name: x.Key()}] = true
	}
	for _, x := range doc.Groups {
		listed[api.ObjectName{Kind: ops.Group, Name: x.Key()}] = true
	}
	return listed
}

// changesParameter reports whether value differs from the parameter's current
// value. An empty value means the default. It also returns true if the name or
// value is invalid, so that planning the change reports the error.
func changesParameter(v *tables.View, name, value string) bool {
	x, ok := params.Lookup(name)
	next := v.Params()
	return !ok || x.Set(&next, cmp.Or(x.Normalize(value), x.Default)) != nil || x.Text(next) != x.Text(v.Params())
}

// importParameters plans to set the parameters that differ from the document,
// and to reset the surplus ones. Unchanged parameters aren't set explicitly, so
// they'll pick up any future change to their defaults. A change that would
// destroy mail requires opts.Confirm.
//
// It reports whether the plan shortens safety-net-hold-time. If so, the caller
// must change the database copies first, because a copy's deliberate lag must
// never exceed the hold time.
func importParameters(p *planning.Plan, c Cluster, values map[string]string, opts Options) (shortensHoldTime bool, err error) {
	set := map[string]string{}
	for name, value := range values {
		if changesParameter(c.View, name, value) {
			set[name] = value
		}
	}
	for _, name := range opts.Remove.parameters {
		set[name] = ""
	}
	if len(set) == 0 {
		return false, nil
	}
	return planValues(p, c, set, opts)
}

// importDatabases plans to add or update databases. Turning off recipient
// verification rejects every address that isn't listed yet, so those steps are
// returned separately, to be committed after the addresses.
func (d *draft) importDatabases(c Cluster, databases []api.DocumentDatabase) (*planning.Plan, error) {
	last := new(planning.Plan)
	for _, x := range databases {
		put := d.importDatabaseCommand(x)
		d.guardCopies(put)

		current, _ := d.view.Database(x.Name)
		stopsVerifying := current.Verify && x.Verify != nil && !*x.Verify
		if stopsVerifying {
			put.Verify = nil
		}
		err := putDatabase(&d.Plan, c, d.verifyCheck, put)
		if err == nil && stopsVerifying {
			err = putDatabase(last, c, d.verifyCheck, command.DatabaseChange{Name: x.Name, Verify: x.Verify})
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
// in Options.Remove.
func (d *draft) importDatabaseCommand(x api.DocumentDatabase) command.DatabaseChange {
	current, exists := d.view.Database(x.Name)
	put := command.DatabaseChange{Name: x.Name, Verify: x.Verify, TestMailbox: x.TestMailbox, RemoveCopies: d.opts.Remove.copies[x.Name]}
	for _, c := range x.Copies {
		c.Addr = Unredact(current, c)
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
			d.Warnf(`copy %s/%s is imported without live replication; if it is in sync, use "database copy set"`, x.Name, c.Name)
		}
		put.Copies = append(put.Copies, c)
	}
	return put
}
