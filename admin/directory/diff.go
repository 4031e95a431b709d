package directory

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail/ops"
)

// This file compares two versions of the members' settings file. Planning only
// their differences lets changes made by command survive.

// ChangedSettings returns the parameters and objects that next adds to old, or
// declares differently. An import leaves some omitted fields unchanged, so
// those that next no longer declares are reset explicitly.
func ChangedSettings(v *tables.View, old, next api.Document) api.Document {
	changes := api.Document{
		Parameters: map[string]string{},
		NextHops:   changedObjects(old.NextHops, next.NextHops, api.NextHop.Key),
		Domains:    changedObjects(old.Domains, next.Domains, api.Domain.Key),
		Mailboxes:  changedObjects(old.Mailboxes, next.Mailboxes, api.DocumentMailbox.Key),
		Groups:     changedObjects(old.Groups, next.Groups, api.DocumentGroup.Key),

		Applications: changedObjects(old.Applications, next.Applications, api.Application.Key),
	}

	// Restore next hops that were removed by command. Otherwise a route that the
	// file adds would send mail without the declared login and TLS policy.
	changedHops := indexBy(changes.NextHops, api.NextHop.Key)
	for _, hop := range next.NextHops {
		_, isChanged := changedHops[hop.Key()]
		if _, exists := v.NextHop(hop.Address); !exists && !isChanged {
			changes.NextHops = append(changes.NextHops, hop)
		}
	}

	// Format 1 couldn't store AnyClient, so it may be missing although it's not new.
	changedDomains := indexBy(changes.Domains, api.Domain.Key)
	for _, x := range next.Domains {
		_, isChanged := changedDomains[x.Key()]
		if stored, _ := v.StoredDomain(x.Key()); x.AnyClient && !isChanged && stored.Kind == api.Relay && !stored.AnyClient {
			stored.AnyClient = true
			changes.Domains = append(changes.Domains, stored)
		}
	}

	for name, value := range next.Parameters {
		if was, ok := old.Parameters[name]; !ok || was != value {
			changes.Parameters[name] = value
		}
	}

	oldMailboxes := indexBy(old.Mailboxes, api.DocumentMailbox.Key)
	domains := indexBy(next.Domains, api.Domain.Key)
	for i, m := range changes.Mailboxes {
		was := oldMailboxes[m.Key()]
		if m.Aliases == nil && was.Aliases != nil {
			changes.Mailboxes[i].Aliases = []string{}
		}
		if m.Database == "" && was.Database != "" {
			key := directory.DomainKey(m.Address[strings.LastIndexByte(m.Address, '@')+1:])
			stored, _ := v.StoredDomain(key)
			changes.Mailboxes[i].Database = cmp.Or(domains[key].Database, stored.Database)
		}
	}

	oldDatabases := indexBy(old.Databases, api.DocumentDatabase.Key)
	for _, x := range changedObjects(old.Databases, next.Databases, api.DocumentDatabase.Key) {
		if _, exists := v.Database(x.Name); exists {
			was := oldDatabases[x.Key()]
			x.Copies = changedObjects(was.Copies, x.Copies, copyKey)
			x.Verify = changedField(was.Verify, x.Verify)
			x.TestMailbox = changedField(was.TestMailbox, x.TestMailbox)
		}
		changes.Databases = append(changes.Databases, x)
	}
	return changes
}

func copyKey(c api.Copy) string { return c.Name }

func indexBy[T any, K comparable](objects []T, key func(T) K) map[K]T {
	index := map[K]T{}
	for _, x := range objects {
		index[key(x)] = x
	}
	return index
}

// changedObjects returns the objects in next that aren't identical in old. If
// old has conflicting entries for an object, either may be in force, so the
// object counts as changed.
func changedObjects[T any, K comparable](old, next []T, key func(T) K) []T {
	index := indexBy(old, key)
	for _, x := range old {
		if !reflect.DeepEqual(index[key(x)], x) {
			delete(index, key(x))
		}
	}

	return slices.DeleteFunc(slices.Clone(next), func(x T) bool {
		was, ok := index[key(x)]
		return ok && reflect.DeepEqual(was, x)
	})
}

// changedField returns the value to import for an optional field: nil if it's
// unchanged, and the zero value if it's no longer declared.
func changedField[T any](old, next *T) *T {
	if reflect.DeepEqual(old, next) {
		return nil
	}
	return cmp.Or(next, new(T))
}

// FindUndeclared returns what old declares and next doesn't, if it still exists.
func FindUndeclared(v *tables.View, old, next api.Document) Removals {
	s := Removals{copies: map[string][]string{}}
	for name := range old.Parameters {
		_, isDeclared := next.Parameters[name]
		if _, isKnown := params.Lookup(name); isKnown && !isDeclared && changesParameter(v, name, "") {
			s.parameters = append(s.parameters, name)
		}
	}

	databases := indexBy(next.Databases, api.DocumentDatabase.Key)
	for _, was := range old.Databases {
		current, exists := v.Database(was.Name)
		x, isDeclared := databases[was.Key()]
		if exists && !isDeclared {
			if !slices.ContainsFunc(s.databases, func(d tables.Database) bool { return d.Name == current.Name }) { // old may list it twice
				s.databases = append(s.databases, current)
			}
			continue
		}
		copies := indexBy(x.Copies, copyKey)
		for _, c := range was.Copies {
			if _, isDeclared := copies[c.Name]; !isDeclared && current.Copy(c.Name) != nil {
				s.copies[x.Name] = append(s.copies[x.Name], c.Name)
			}
		}
	}

	declared := objectKeys(next)
	byName := func(a, b api.ObjectName) int { return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Name, b.Name)) }
	for _, n := range slices.SortedFunc(maps.Keys(objectKeys(old)), byName) {
		if !declared[n] && shouldRemoveUndeclared(v, n) {
			s.Objects = append(s.Objects, n)
		}
	}
	return s
}

// shouldRemoveUndeclared reports whether to remove an object that is no longer
// declared. Like --prune, it keeps addresses that belong to an address list.
func shouldRemoveUndeclared(v *tables.View, n api.ObjectName) bool {
	switch n.Kind {
	case ops.Domain:
		_, exists := v.StoredDomain(n.Name)
		return exists
	case ops.Application:
		_, exists := v.Application(n.Name)
		return exists
	case ops.Mailbox:
		m, exists := knownMailbox(v, n.Name)
		return exists && m.IsManual()
	case ops.Group:
		g, exists := v.Group(n.Name, directory.CurrentVersion)
		return exists && len(g.Sources) == 0
	}
	_, exists := v.NextHop(directory.Addr(n.Name))
	return exists
}
