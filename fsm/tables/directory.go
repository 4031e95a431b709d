package tables

import (
	"iter"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file stores the directory, which says where the mail for an address goes, and lets package
// directory look it up. A mailbox has a row under each of its addresses, so that a lookup is one read.
// Groups have versions, because a large group is expanded over many log entries, and must not change
// meanwhile.

// The parts of the directory. Their letter follows tabDirectory in a key.
const (
	dirDomain       = 'd' // name
	dirMailbox      = 'm' // address or alias
	dirGroup        = 'G' // address: the number of the current version
	dirGroupVersion = 'g' // address, version
	dirNextHop      = 'n' // address
	dirRefusal      = 'r' // source of the import
)

// directoryKey returns the beginning of the keys in a part of the directory.
func directoryKey(part byte) Key { return Tab(tabDirectory).Byte(part) }

// Domain implements directory.Lookup. Verify means that members ask the mailbox server whether a recipient exists.
// A domain with mailboxes here inherits this setting from its database, unless it is the default route.
func (t Tables) Domain(name string) (directory.Domain, bool) {
	return t.names().Domains.get(name, func() (directory.Domain, bool) {
		d, ok := t.StoredDomain(name)
		if ok && d.Kind == directory.Accepted && !d.Verify && name != directory.DefaultRoute {
			db, _ := t.Database(d.Database)
			d.Verify = db.Verify
		}
		return d, ok
	})
}

// NoticeDirectory returns the directory for the notices and alerts that members write.
func (t Tables) NoticeDirectory() directory.Lookup {
	if hop := t.Params().NoticeNextHop; hop != "" {
		return directory.SingleHop(hop)
	}
	return t
}

// StoredDomain returns a domain with its own settings, without those of its database.
func (t Tables) StoredDomain(name string) (directory.Domain, bool) {
	return load[directory.Domain](t, directoryKey(dirDomain).Text(name))
}

// Mailbox implements directory.Lookup.
func (t Tables) Mailbox(k string) (directory.Mailbox, bool) {
	return t.names().Mailboxes.get(k, func() (directory.Mailbox, bool) {
		return load[directory.Mailbox](t, directoryKey(dirMailbox).Text(k))
	})
}

// Group implements directory.Lookup; version 0 is the current one.
func (t Tables) Group(k string, version uint64) (g directory.Group, ok bool) {
	if version == 0 {
		version, ok = t.names().Groups.get(k, func() (uint64, bool) { return load[uint64](t, directoryKey(dirGroup).Text(k)) })
		if !ok {
			return g, false
		}
	}
	row, ok := load[GroupRow](t, directoryKey(dirGroupVersion).Str(k).U64(version))
	return row.Group, ok
}

// GroupRow is one version of a group. Old versions are kept for the expansions that
// use them.
type GroupRow struct {
	Group directory.Group `cbor:"1,keyasint"`
	Refs  int             `cbor:"2,keyasint"` // 1 for the current version, and 1 for each expansion that uses it
}

// RefGroup adds by to the references to a version of a group, and removes the
// version when none are left. It returns false if there is no such version.
func (t *Tx) RefGroup(address string, version uint64, by int) bool {
	k := directoryKey(dirGroupVersion).Str(address).U64(version)
	var row GroupRow
	if !t.Load(k, &row) {
		return false
	}
	if row.Refs += by; row.Refs > 0 {
		t.Put(k, row)
	} else {
		t.Delete(k)
	}
	return true
}

// PutGroup writes a new version of a group. Expansions that have begun with the old
// version keep it.
func (t *Tx) PutGroup(g directory.Group) {
	t.DeleteGroup(g.Key())
	b, _ := t.Boundary()
	b.LastGroupVersion++
	t.PutBoundary(b)
	g.Version = b.LastGroupVersion
	t.Put(directoryKey(dirGroupVersion).Str(g.Key()).U64(g.Version), GroupRow{Group: g, Refs: 1})
	t.Put(directoryKey(dirGroup).Text(g.Key()), g.Version)
}

// DeleteGroup deletes the current version of a group. It returns false if there is no
// such group.
func (t *Tx) DeleteGroup(k string) bool {
	current := directoryKey(dirGroup).Text(k)
	var version uint64
	if !t.Load(current, &version) {
		return false
	}
	t.Delete(current)
	t.RefGroup(k, version, -1)
	return true
}

// PutDomain writes a domain.
func (t *Tx) PutDomain(d directory.Domain) { t.Put(directoryKey(dirDomain).Text(d.Key()), d) }

// DeleteDomain deletes a domain.
func (t *Tx) DeleteDomain(d directory.Domain) { t.Delete(directoryKey(dirDomain).Text(d.Key())) }

// PutMailbox writes a mailbox under each of its addresses.
func (t *Tx) PutMailbox(m directory.Mailbox) {
	for _, k := range m.Keys() {
		t.Put(directoryKey(dirMailbox).Text(k), m)
	}
}

// DeleteMailbox deletes a mailbox with its aliases.
func (t *Tx) DeleteMailbox(m directory.Mailbox) {
	for _, k := range m.Keys() {
		t.Delete(directoryKey(dirMailbox).Text(k))
	}
}

// Domains iterates over the domains by name.
func (t Tables) Domains() iter.Seq[directory.Domain] {
	return Rows[directory.Domain](t, directoryKey(dirDomain))
}

// Mailboxes iterates over the mailboxes by key. A mailbox comes once for each of its
// addresses.
func (t Tables) Mailboxes() iter.Seq[directory.Mailbox] {
	return Rows[directory.Mailbox](t, directoryKey(dirMailbox))
}

// MailboxKeys iterates over the addresses of mailboxes, including aliases, without
// reading the mailboxes.
func (t Tables) MailboxKeys() iter.Seq[string] { return t.texts(directoryKey(dirMailbox)) }

// GroupKeys iterates over the addresses of groups.
func (t Tables) GroupKeys() iter.Seq[string] { return t.texts(directoryKey(dirGroup)) }

// Groups iterates over the current versions of all groups.
func (t Tables) Groups() iter.Seq[directory.Group] {
	return LoadEach(t.GroupKeys(), func(k string) (directory.Group, bool) { return t.Group(k, directory.CurrentVersion) })
}

// NextHop returns the settings for exactly this address, or false if it has none.
func (t Tables) NextHop(address string) (directory.NextHop, bool) {
	return t.names().NextHops.get(address, func() (directory.NextHop, bool) {
		return load[directory.NextHop](t, directoryKey(dirNextHop).Text(directory.NextHopKey(address)))
	})
}

// PutNextHop writes the settings of a next hop.
func (t *Tx) PutNextHop(h directory.NextHop) { t.Put(directoryKey(dirNextHop).Text(h.Key()), h) }

// DeleteNextHop deletes the settings of a next hop.
func (t *Tx) DeleteNextHop(h directory.NextHop) { t.Delete(directoryKey(dirNextHop).Text(h.Key())) }

// NextHops iterates over the next hops by address.
func (t Tables) NextHops() iter.Seq[directory.NextHop] {
	return Rows[directory.NextHop](t, directoryKey(dirNextHop))
}

// ImportRefusal says why an import has changed nothing although its file was valid.
type ImportRefusal struct {
	Source string    `cbor:"1,keyasint" json:"source"`
	Text   string    `cbor:"2,keyasint,omitempty" json:"text"`
	By     string    `cbor:"3,keyasint,omitempty" json:"by,omitempty"`
	At     mail.Time `cbor:"4,keyasint,omitempty" json:"at"`
}

// PutImportRefusal records the refusal of an import. Without a text, it deletes the one before.
func (t *Tx) PutImportRefusal(r ImportRefusal) {
	k := directoryKey(dirRefusal).Text(r.Source)
	if r.Text == "" {
		t.Delete(k)
	} else {
		t.Put(k, r)
	}
}

// ImportRefusals iterates over the imports that were refused, and not successful since.
func (t Tables) ImportRefusals() iter.Seq[ImportRefusal] {
	return Rows[ImportRefusal](t, directoryKey(dirRefusal))
}

// SenderKey returns the form in which reverse-paths are compared. It is NullSender
// for an empty one.
func SenderKey(reversePath string) string {
	if reversePath == "" {
		return NullSender
	}
	return directory.AddressKey(reversePath)
}

// NullSender stands for the null reverse-path (RFC 5321 §4.5.5) in the filter of a
// request.
const NullSender = "<>"
