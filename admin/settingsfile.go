package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail/ops"
)

// This file applies the members' settings file (see package
// member/settingsfile). It imports only what differs from the previous version
// of the file, so that changes made by command survive.

// ApplySettingsFile atomically imports the differences between previous, the
// file that was last applied, and content. reason is recorded with the events.
//
// If a guard or the state machine rejects the change, nothing is changed and
// the error is an *api.Problem. Its Outdated field is set if previous is no
// longer the last version, or if an object changed during the call.
func (s *Server) ApplySettingsFile(ctx context.Context, previous tables.SettingsFile, content []byte, reason string) error {
	next, err := api.ParseDocument(content)
	if err != nil {
		return err
	}
	var old api.Document
	if previous.Revision > 0 {
		// Unlike ParseDocument, this accepts a file that a newer release applied.
		if err := json.Unmarshal(previous.Content, &old); err != nil {
			return fmt.Errorf("read the previous settings file: %w", err)
		}
	}

	c := &call{Server: s, ctx: ctx, req: &api.ChangeRequest{By: string(ops.SettingsFile), Reason: reason}}
	c.openView()
	defer c.closeView()

	const shortDigest = 12 // hexadecimal digits
	digest := tables.SettingsFile{Content: content}.Digest()
	p := &plan{call: c}
	p.addItems(newItem(ops.SettingsFile, digest[:shortDigest], ops.Apply))

	d := &directoryPlan{plan: p, verifyCheck: newVerifyCheck(c), isImport: true, isDeclared: true}
	changes := changedSettings(c.view, old, next)
	if err := d.importDocument(api.ImportRequest{Document: changes}, d.findUndeclared(old, next)); err != nil {
		return err
	}

	apply := command.SettingsFile{IfRevision: previous.Revision, Content: content}
	for _, st := range p.steps {
		body, err := tables.Enc.Marshal(st.body)
		if err != nil {
			return fmt.Errorf("encode settings: %w", err)
		}
		apply.Steps = append(apply.Steps, command.Step{Kind: st.kind, Body: body})
	}
	result, err := c.propose(command.KindSettingsFile, apply, p.items...)
	if err != nil {
		return err
	}

	c.logChanges(result.Index, p.items...)
	for _, warning := range p.warnings {
		s.Logger.Warn("settings file applied with a warning", "warning", warning)
	}
	return nil
}

// changedSettings returns the parameters and objects that next adds to old, or
// declares differently. An import leaves some omitted fields unchanged, so
// those that next no longer declares are reset explicitly.
func changedSettings(v *tables.View, old, next api.Document) api.Document {
	mailboxKey := func(m api.DocumentMailbox) string { return directory.AddressKey(m.Address) }
	groupKey := func(g api.DocumentGroup) string { return directory.AddressKey(g.Address) }
	changes := api.Document{
		Parameters: map[string]string{},
		NextHops:   changedObjects(old.NextHops, next.NextHops, api.NextHop.Key),
		Domains:    changedObjects(old.Domains, next.Domains, api.Domain.Key),
		Mailboxes:  changedObjects(old.Mailboxes, next.Mailboxes, mailboxKey),
		Groups:     changedObjects(old.Groups, next.Groups, groupKey),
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

	for name, value := range next.Parameters {
		if was, ok := old.Parameters[name]; !ok || was != value {
			changes.Parameters[name] = value
		}
	}

	oldMailboxes := indexBy(old.Mailboxes, mailboxKey)
	domains := indexBy(next.Domains, api.Domain.Key)
	for i, m := range changes.Mailboxes {
		was := oldMailboxes[mailboxKey(m)]
		if m.Aliases == nil && was.Aliases != nil {
			changes.Mailboxes[i].Aliases = []string{}
		}
		if m.Database == "" && was.Database != "" {
			key := directory.DomainKey(m.Address[strings.LastIndexByte(m.Address, '@')+1:])
			stored, _ := v.StoredDomain(key)
			changes.Mailboxes[i].Database = cmp.Or(domains[key].Database, stored.Database)
		}
	}

	oldDatabases := indexBy(old.Databases, databaseKey)
	for _, x := range changedObjects(old.Databases, next.Databases, databaseKey) {
		if _, exists := v.Database(x.Name); exists {
			was := oldDatabases[databaseKey(x)]
			x.Copies = changedObjects(was.Copies, x.Copies, copyKey)
			x.Verify = changedField(was.Verify, x.Verify)
			x.TestMailbox = changedField(was.TestMailbox, x.TestMailbox)
		}
		changes.Databases = append(changes.Databases, x)
	}
	return changes
}

func databaseKey(x api.DocumentDatabase) string { return strings.ToLower(x.Name) }

func copyKey(c api.Copy) string { return c.Name }

func indexBy[T any](objects []T, key func(T) string) map[string]T {
	index := map[string]T{}
	for _, x := range objects {
		index[key(x)] = x
	}
	return index
}

// changedObjects returns the objects in next that aren't identical in old.
func changedObjects[T any](old, next []T, key func(T) string) []T {
	index := indexBy(old, key)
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

// findUndeclared returns what old declares and next doesn't, if it still exists.
func (d *directoryPlan) findUndeclared(old, next api.Document) surplus {
	s := surplus{copies: map[string][]string{}}
	for name := range old.Parameters {
		_, isDeclared := next.Parameters[name]
		if _, isKnown := params.Lookup(name); isKnown && !isDeclared && changesParameter(d.view, name, "") {
			s.parameters = append(s.parameters, name)
		}
	}

	databases := indexBy(next.Databases, databaseKey)
	for _, was := range old.Databases {
		current, exists := d.view.Database(was.Name)
		x, isDeclared := databases[databaseKey(was)]
		if exists && !isDeclared {
			s.databases = append(s.databases, current)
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
		if !declared[n] && d.shouldRemoveUndeclared(n) {
			s.objects = append(s.objects, n)
		}
	}
	return s
}

// shouldRemoveUndeclared reports whether to remove an object that is no longer
// declared. Like --prune, it keeps addresses that belong to an address list.
func (d *directoryPlan) shouldRemoveUndeclared(n api.ObjectName) bool {
	switch n.Kind {
	case ops.Domain:
		_, exists := d.view.StoredDomain(n.Name)
		return exists
	case ops.Mailbox:
		m, exists := d.existingMailbox(n.Name)
		return exists && m.IsManual()
	case ops.Group:
		g, exists := d.view.Group(n.Name, directory.CurrentVersion)
		return exists && len(g.Sources) == 0
	}
	_, exists := d.view.NextHop(n.Name)
	return exists
}
