// Package settingsfile keeps the cluster's routes and parameters in step with
// the file named by settings-file in the members' configuration.
//
// Each member has its own copy of the file, and the copies differ during a
// rollout. The leader polls the voters ([Syncer]), and applies a version once a
// majority of them have it, counting those that have yet to join. Only one version
// can have a majority, so a rollout can't flap. Package admin works out what has
// changed since the last version.
package settingsfile

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"os"
	"slices"

	"mailraft/admin/api"
	"mailraft/fsm/failover"
	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/limit"
)

// maxSize is the size limit in bytes. The file and the commands that apply it
// must fit in one log entry.
const maxSize = 256 << 10

// Check returns an error if the settings file at path is unreadable or
// malformed. It returns nil if path is empty. A file that passes can still be
// rejected because of the cluster's state.
func Check(path string) error { return CheckUnlessApplied(path, tables.SettingsFile{}) }

// CheckUnlessApplied is like [Check], but always accepts the file that's in
// force. Another release may have applied it under less strict rules.
func CheckUnlessApplied(path string, applied tables.SettingsFile) error {
	if path == "" {
		return nil
	}
	content, err := read(path)
	if err != nil {
		return fmt.Errorf("settings-file: %w", err)
	}
	if applied.Revision > 0 && bytes.Equal(content, applied.Content) {
		return nil
	}
	if err := validate(content); err != nil {
		return fmt.Errorf("settings-file: %s: %w", path, err)
	}
	return nil
}

// read opens path anew on every call, since Kubernetes updates a mounted
// ConfigMap by replacing a symbolic link. It returns plain UTF-8, because the
// cluster stores the content, and release 0.9.0 can't read anything else.
func read(path string) ([]byte, error) {
	info, err := os.Stat(path)
	switch {
	case err != nil:
		return nil, err
	case !info.Mode().IsRegular():
		return nil, fmt.Errorf("%s is not a regular file", path)
	case info.Size() > maxSize:
		return nil, fmt.Errorf("%s is larger than %d KiB; load long address lists with: mailraft directory import FILE", path, maxSize>>10)
	}
	content, err := os.ReadFile(path)
	return api.ToUTF8(content), err
}

// validate checks everything that doesn't depend on the cluster's state.
func validate(content []byte) error {
	doc, err := api.ParseDocument(content)
	if err != nil {
		return err
	}

	if _, err := withParameters(params.Defaults, doc); err != nil {
		return err
	}
	for _, x := range doc.Domains {
		if err := x.Validate(); err != nil {
			return fmt.Errorf("domain %s: %w", x.Name, err)
		}
	}
	for _, x := range doc.NextHops {
		if err := cmp.Or(x.Validate(), limit.ValidateRate(x.Rate)); err != nil {
			return fmt.Errorf("next hop %s: %w", x.Address, err)
		}
	}
	for _, x := range doc.Applications {
		_, invalid := x.Normalize()
		if err := cmp.Or(invalid, limit.ValidateRate(x.Rate)); err != nil {
			return fmt.Errorf("application %s: %w", x.Name, err)
		}
	}
	for _, x := range doc.Databases {
		d := tables.Database{Name: x.Name, TestMailbox: *cmp.Or(x.TestMailbox, new("")), Copies: x.Copies}
		if err := failover.ValidateDatabase(d); err != nil {
			return err
		}
	}
	for _, x := range doc.Mailboxes {
		if err := (api.Mailbox{Address: x.Address, Database: x.Database, Aliases: x.Aliases}).Validate(); err != nil {
			return fmt.Errorf("mailbox %s: %w", x.Address, err)
		}
	}
	for _, x := range doc.Groups {
		if err := (api.AddressGroup{Address: x.Address, Members: x.Members}).Validate(); err != nil {
			return fmt.Errorf("group %s: %w", x.Address, err)
		}
	}
	return nil
}

// withParameters returns values with the changes that doc declares.
func withParameters(values params.Params, doc api.Document) (params.Params, error) {
	for _, name := range slices.Sorted(maps.Keys(doc.Parameters)) {
		p, ok := params.Lookup(name)
		if !ok {
			return values, fmt.Errorf("unknown parameter %q; see: mailraft config show", name)
		}
		if err := p.Set(&values, cmp.Or(p.Normalize(doc.Parameters[name]), p.Default)); err != nil {
			return values, err
		}
	}
	return values, nil
}
