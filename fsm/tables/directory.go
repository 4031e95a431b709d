package tables

import (
	"cmp"
	"iter"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file stores the directory and implements directory.Lookup on top of it.
//
// A mailbox is stored under each of its addresses so that a lookup takes one
// read. Groups are versioned because expanding a large one into its recipients
// takes many log entries, and its membership must not change partway through.
//
// Lookups are cached, apart from the GroupRows. The methods here don't have to
// maintain the cache, because Tx.Put and Tx.Delete discard it whenever they
// change a row that it depends on.

// Sections of the directory table. The section byte follows tabDirectory in a
// key, and the comments list the rest of the key. Key.Str appends a string that
// more components will follow, and Key.Text appends the last one.
const (
	dirApplication  = 'a' // name
	dirDomain       = 'd' // domain name
	dirMailbox      = 'm' // address or alias
	dirGroup        = 'G' // address; the value is the current version number
	dirGroupVersion = 'g' // address, version
	dirNextHop      = 'n' // address
	dirRejection    = 'r' // name of the source whose import was rejected
	dirSettingsFile = 's' // nothing; see SettingsFile
	dirRemoval      = 'x' // hash of a mailbox's address; see RecordRemoval
)

// directoryKey returns the key prefix for a section of the directory.
func directoryKey(section byte) Key { return Tab(tabDirectory).Byte(section) }

// Domain implements directory.Lookup. name is normalized by
// directory.DomainKey.
//
// An accepted domain has Verify set if either the domain or its database
// enables it. The database's setting is ignored for the default route, which
// stands for all unlisted domains.
func (t Tables) Domain(name string) (directory.Domain, bool) {
	return t.lookupCache().Domains.get(name, func() (directory.Domain, bool) {
		d, ok := t.StoredDomain(name)
		if ok && d.Kind == directory.Accepted && !d.Verify && name != directory.DefaultRoute {
			db, _ := t.Database(d.Database)
			d.Verify = db.Verify
		}
		return d, ok
	})
}

// DSNDirectory returns the directory for routing the DSNs and alerts that
// members generate. If notification-next-hop is set, it routes everything there.
func (t Tables) DSNDirectory() directory.Lookup {
	if hop := t.Params().NotificationNextHop; hop != "" {
		return directory.SingleHop(hop)
	}
	return t
}

// DirectoryFor returns the directory in which to look up m's recipients. Sender
// routes only apply if the client may relay. Otherwise a stranger could choose
// the route, and with it the login, for mail that a group forwards.
func (t Tables) DirectoryFor(m *Message) directory.Lookup {
	// A milter that adds a recipient also sets Relay, whoever the client is.
	if !m.Envelope.Relay || m.Trace.Client.Kind == mail.UntrustedClient {
		return t
	}
	coversSubaddresses := t.Settings().Boundary.UsesFormat(2)
	return directory.ForSender(t, cmp.Or(m.OriginalSender(), m.Envelope.Author), coversSubaddresses)
}

// HasDefaultRoute reports whether the directory has the domain "*".
func (t Tables) HasDefaultRoute() bool {
	_, exists := t.Domain(directory.DefaultRoute)
	return exists
}

// HasDomains reports whether the directory has any domain, counting "*".
func (t Tables) HasDomains() bool {
	for range t.keySuffixes(directoryKey(dirDomain)) {
		return true
	}
	return false
}

// RoutedHops returns the next hops that the directory sends mail to, by key.
func (t Tables) RoutedHops() map[directory.Addr]bool {
	hops := map[directory.Addr]bool{}
	for d := range t.Domains() {
		for _, hop := range d.NextHops() {
			hops[hop.Key()] = true
		}
	}
	return hops
}

// HasBounceRoute reports whether DSNs can reach senders in other domains.
func (t Tables) HasBounceRoute() bool {
	route, exists := t.DSNDirectory().Domain(directory.DefaultRoute)
	return exists && route.Kind == directory.Relay
}

// StoredDomain is like Domain, but doesn't apply settings inherited from the database.
func (t Tables) StoredDomain(name string) (directory.Domain, bool) {
	return load[directory.Domain](t, directoryKey(dirDomain).Text(name))
}

// Mailbox implements directory.Lookup. k is an address normalized by directory.Key.
func (t Tables) Mailbox(k string) (directory.Mailbox, bool) {
	return t.lookupCache().Mailboxes.get(k, func() (directory.Mailbox, bool) {
		return load[directory.Mailbox](t, directoryKey(dirMailbox).Text(k))
	})
}

// Group implements directory.Lookup. k is an address normalized by
// directory.Key. Version 0 (directory.CurrentVersion) selects the current
// version.
func (t Tables) Group(k string, version uint64) (g directory.Group, ok bool) {
	if version == 0 {
		version, ok = t.lookupCache().Groups.get(k, func() (uint64, bool) { return load[uint64](t, directoryKey(dirGroup).Text(k)) })
		if !ok {
			return g, false
		}
	}
	row, ok := load[GroupRow](t, directoryKey(dirGroupVersion).Str(k).U64(version))
	return row.Group, ok
}

// GroupRow is one version of a group. An old version is kept until no expansion
// is using it.
type GroupRow struct {
	Group directory.Group `cbor:"1,keyasint"`
	Refs  int             `cbor:"2,keyasint"` // one per expansion using it, plus one if it's the current version
}

// RefGroup adds delta to a group version's reference count, and deletes the
// version if the count reaches zero. address must be normalized. It returns
// false if the version doesn't exist.
func (t *Tx) RefGroup(address string, version uint64, delta int) bool {
	k := directoryKey(dirGroupVersion).Str(address).U64(version)
	var row GroupRow
	if !t.Load(k, &row) {
		return false
	}
	if row.Refs += delta; row.Refs > 0 {
		t.Put(k, row)
	} else {
		t.Delete(k)
	}
	return true
}

// PutGroup writes g as a new version of the group. Expansions already in
// progress keep using the old version.
func (t *Tx) PutGroup(g directory.Group) {
	t.DeleteGroup(g.Key())
	b, _ := t.Boundary()
	b.LastGroupVersion++
	t.PutBoundary(b)
	g.Version = b.LastGroupVersion
	t.Put(directoryKey(dirGroupVersion).Str(g.Key()).U64(g.Version), GroupRow{Group: g, Refs: 1})
	t.Put(directoryKey(dirGroup).Text(g.Key()), g.Version)
}

// DeleteGroup deletes a group, leaving its last version for any expansions
// still using it. It returns false if the group doesn't exist.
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

// PutMailbox writes a mailbox under each of its addresses. To update one,
// delete the old mailbox first, or any aliases that it no longer has will
// remain.
func (t *Tx) PutMailbox(m directory.Mailbox) {
	for _, k := range m.Keys() {
		t.Put(directoryKey(dirMailbox).Text(k), m)
	}
}

// DeleteMailbox deletes a mailbox and its aliases.
func (t *Tx) DeleteMailbox(m directory.Mailbox) {
	for _, k := range m.Keys() {
		t.Delete(directoryKey(dirMailbox).Text(k))
	}
}

// Domains iterates over the domains in name order.
func (t Tables) Domains() iter.Seq[directory.Domain] {
	return Rows[directory.Domain](t, directoryKey(dirDomain))
}

// Mailboxes iterates over the mailboxes in key order. Each mailbox appears once
// per address.
func (t Tables) Mailboxes() iter.Seq[directory.Mailbox] {
	return Rows[directory.Mailbox](t, directoryKey(dirMailbox))
}

// MailboxKeys iterates over all mailbox addresses, including aliases, without
// decoding the rows.
func (t Tables) MailboxKeys() iter.Seq[string] { return t.keySuffixes(directoryKey(dirMailbox)) }

// GroupKeys iterates over all group addresses.
func (t Tables) GroupKeys() iter.Seq[string] { return t.keySuffixes(directoryKey(dirGroup)) }

// Groups iterates over the current versions of all groups.
func (t Tables) Groups() iter.Seq[directory.Group] {
	return LoadEach(t.GroupKeys(), func(k string) (directory.Group, bool) { return t.Group(k, directory.CurrentVersion) })
}

// NextHop returns the settings stored for a next hop, or false if it has none.
// It normalizes address, but doesn't fall back to the shared "mx:" settings.
func (t Tables) NextHop(address directory.Addr) (directory.NextHop, bool) {
	return t.lookupCache().NextHops.get(string(address), func() (directory.NextHop, bool) {
		return load[directory.NextHop](t, nextHopKey(address.Key()))
	})
}

// PutNextHop writes a next hop's settings.
func (t *Tx) PutNextHop(h directory.NextHop) { t.Put(nextHopKey(h.Key()), h) }

// DeleteNextHop deletes a next hop's settings.
func (t *Tx) DeleteNextHop(h directory.NextHop) { t.Delete(nextHopKey(h.Key())) }

// NextHops iterates over the next hops in address order.
func (t Tables) NextHops() iter.Seq[directory.NextHop] {
	return Rows[directory.NextHop](t, directoryKey(dirNextHop))
}

// RejectedImport explains why an import of an address list from another system
// failed. Source is the import's name, and only its latest failure is kept.
type RejectedImport struct {
	Source string    `cbor:"1,keyasint" json:"source"`
	Text   string    `cbor:"2,keyasint,omitempty" json:"text"`
	By     string    `cbor:"3,keyasint,omitempty" json:"by,omitempty"`
	At     mail.Time `cbor:"4,keyasint,omitempty" json:"at"`
}

// PutRejectedImport records a rejected import. If r.Text is empty, it clears the
// record for r.Source instead.
func (t *Tx) PutRejectedImport(r RejectedImport) {
	k := directoryKey(dirRejection).Text(r.Source)
	if r.Text == "" {
		t.Delete(k)
	} else {
		t.Put(k, r)
	}
}

// RejectedImports iterates over the rejected imports that haven't succeeded since.
func (t Tables) RejectedImports() iter.Seq[RejectedImport] {
	return Rows[RejectedImport](t, directoryKey(dirRejection))
}

// SenderKey normalizes a reverse-path (the envelope sender) for comparison. It
// returns NullSender if the path is empty.
func SenderKey(reversePath string) string {
	if reversePath == "" {
		return NullSender
	}
	return directory.AddressKey(reversePath)
}

// NullSender represents the null reverse-path (RFC 5321 §4.5.5) in a resubmit
// request's filter.
const NullSender = "<>"

func nextHopKey(key directory.Addr) Key { return directoryKey(dirNextHop).Text(string(key)) }
