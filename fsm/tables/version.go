package tables

import (
	"fmt"

	"mailraft/internal/directory"
	"mailraft/internal/mail/ops"

	"github.com/cespare/xxhash/v2"
)

// VersionOf returns a hash of an object's current settings, for optimistic
// concurrency control. A missing object has a version too. The versions of
// several objects can be added up.
//
// A database's version only covers its copies' settings, since commands change
// its other settings individually.
func (t Tables) VersionOf(kind ops.Object, name string) uint64 {
	var settings any
	switch kind {
	case ops.Domain:
		settings, _ = t.StoredDomain(directory.DomainKey(name))
	case ops.Mailbox:
		settings, _ = t.Mailbox(directory.AddressKey(name))
	case ops.Group:
		settings, _ = t.Group(directory.AddressKey(name), directory.CurrentVersion)
	case ops.NextHop:
		settings, _ = t.NextHop(directory.Addr(name))
	case ops.Application:
		settings, _ = t.Application(directory.ApplicationKey(name))
	case ops.Database:
		d, _ := t.Database(name)
		for i := range d.Copies {
			d.Copies[i].DataThrough, d.Copies[i].Suspended = 0, nil // these change without an edit
		}
		settings = d.Copies
	}

	b, err := Enc.Marshal(settings)
	if err != nil {
		t.Fatal(fmt.Errorf("encode %s %s: %w", kind, name, err))
	}
	return xxhash.Sum64(b)
}
