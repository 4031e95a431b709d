package directory

import (
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// This file routes each recipient when a message is accepted. Every cluster
// member does this while applying the same Raft log entry, so the result must
// depend only on the directory.
//
// Routing depends on the recipient's domain:
//
//  1. In an accepted domain (one whose mailboxes we host), the address is
//     matched against the directory's mailboxes and groups. See match.go.
//  2. In a relay domain, mail goes to the domain's next hop. If the directory
//     lists the domain's recipients (Domain.ListedOnly), they're matched first, as
//     for an accepted domain.
//  3. Any other domain uses the default route ("*"), if there is one. It can
//     lead to either a next hop or a database. An outgoing domain has a next hop
//     of its own, but otherwise counts as one of these.

// Lookup provides read access to the directory as of a single log index. Its
// methods take normalized keys (see [Key] and [DomainKey]) and return false if
// there is no such entry.
type Lookup interface {
	Domain(key string) (Domain, bool)
	Mailbox(key string) (Mailbox, bool)                  // by primary address or alias
	Group(key string, version uint64) (g Group, ok bool) // version may be CurrentVersion
}

// CurrentVersion selects a group's latest version in [Lookup.Group].
const CurrentVersion = 0

// SingleHop is a Lookup that relays all mail to the given next hop. It has no
// mailboxes or groups.
type SingleHop Addr

// Domain implements Lookup.
func (h SingleHop) Domain(key string) (Domain, bool) {
	return Domain{Name: DefaultRoute, Kind: Relay, NextHop: Addr(h)}, key == DefaultRoute
}

// Mailbox implements Lookup.
func (SingleHop) Mailbox(string) (Mailbox, bool) { return Mailbox{}, false }

// Group implements Lookup.
func (SingleHop) Group(string, uint64) (Group, bool) { return Group{}, false }

// Kind is the type of a recipient's destination.
type Kind uint8

// Destination kinds.
const (
	ToMailbox Kind = 1 // deliver to a mailbox database
	ToRelay   Kind = 2 // relay to a next hop
	Failed    Kind = 3 // undeliverable; see Resolved.Reply
)

var kindNames = map[Kind]string{ToMailbox: "mailbox", ToRelay: "relay", Failed: "failed"}

// String returns the kind's lowercase name.
func (k Kind) String() string { return kindNames[k] }

// Resolved is a recipient and its destination.
type Resolved struct {
	Original       string // envelope recipient that it was resolved from
	Address        string // the mailbox's address, or an external address as given
	Kind           Kind
	Database       string      // for ToMailbox
	Detail         string      // for ToMailbox: subaddress suffix such as "+shop", unless Address already includes it
	IsSubaddress   bool        // Address itself includes a detail; see ForResolved
	NextHop        Addr        // for ToRelay
	HasDomainRoute bool        // for ToRelay: NextHop comes from a relay domain, not an outgoing one or the default route
	Reply          *mail.Reply // for Failed: the reason
	Via            []string    // up to 16 groups that Address was expanded from, outermost first; read-only
}

// Key returns the key used to deduplicate a message's recipients.
//
// For a relayed recipient, the key preserves the case of the local part, which
// may matter to the other system (RFC 5321 §2.4). It's also prefixed with ">",
// because a mailbox and a relayed recipient can have the same address after a
// domain has moved.
func (r Resolved) Key() string {
	if a, err := mail.ParseAddress(r.Address); err == nil && r.Kind == ToRelay {
		return ">" + mail.Address{Local: a.Local, Domain: DomainKey(a.Domain)}.String()
	}
	return AddressKey(r.Address)
}

// Resolve returns the destinations for a message's envelope recipients,
// expanding up to limit group members. If remaining is not empty, pass it to
// [Expand] to continue.
//
// mayRelay specifies whether the client may send to domains that aren't ours. If
// it's false, envelope recipients in those domains fail, but group members can
// still be relayed.
//
// Each recipient is returned only once. One that appears both in the envelope
// and in a group is attributed to the envelope, and one that appears in several
// groups is attributed to the first.
func Resolve(l Lookup, recipients []string, mayRelay bool, limit int) (resolved []Resolved, remaining []GroupRef) {
	l = &groupCache{Lookup: l}
	x := newExpansion(l, nil /* seen */)

	// Add individual recipients before expanding any groups, so that they take
	// precedence over duplicates in a group.
	var groups []GroupRef
	seenGroups := map[string]bool{}
	for _, original := range recipients {
		a, err := mail.ParseAddress(original)
		if err != nil {
			x.add(Resolved{Original: original, Address: original, Kind: Failed,
				Reply: mail.Replyf(553, "5.1.3", "Invalid address")})
			continue
		}

		r, g := resolveAddress(l, a)
		if g == nil {
			if !mayRelay && !IsInOwnDomain(l, a) {
				r = Resolved{Address: a.String(), Kind: Failed, Reply: relayDenied(a)}
			}
			r.Original = original
			x.add(r)
			continue
		}

		if seenGroups[g.Key()] { // another address for the same group
			continue
		}
		seenGroups[g.Key()] = true
		groups = append(groups, GroupRef{Address: g.Key(), Version: g.Version, Original: original, Detail: r.Detail})
	}

	slices.Reverse(groups) // groups is a stack, so the first group must come last
	return x.run(groups, limit)
}

// ResolveOne returns the destination for a single address, with relaying
// allowed. It returns false if the address is a group.
func ResolveOne(l Lookup, address string) (Resolved, bool) {
	const mayRelay, limit = true, 1
	found, remaining := Resolve(l, []string{address}, mayRelay, limit)
	if len(found) != 1 || len(remaining) > 0 || len(found[0].Via) > 0 {
		return Resolved{}, false
	}
	return found[0], true
}

// IsMoved reports whether a directory change diverts mail for address from all
// of its previous destinations, so that it's now rejected or goes to entirely
// different databases, next hops or recipients. It returns false if the address
// was already being rejected.
func IsMoved(before, after Lookup, address string) bool {
	const mayRelay, limit = true, 1000 // only sample the first members of a large group
	type destination struct {
		recipient, database string
		nextHop             Addr
	}

	destinations := map[destination]bool{}
	old, _ := Resolve(before, []string{address}, mayRelay, limit)
	for _, r := range old {
		if r.Kind != Failed {
			destinations[destination{recipient: r.Key(), database: r.Database, nextHop: r.NextHop}] = true
		}
	}

	next, _ := Resolve(after, []string{address}, mayRelay, limit)
	stays := func(r Resolved) bool {
		return destinations[destination{recipient: r.Key(), database: r.Database, nextHop: r.NextHop}]
	}
	return len(destinations) > 0 && !slices.ContainsFunc(next, stays)
}

// groupCache is a Lookup that caches the current version of each group. Groups
// can be large, and a client can make up any number of addresses that resolve
// to the same one.
type groupCache struct {
	Lookup
	current map[string]Group
}

// Group implements Lookup.
func (c *groupCache) Group(key string, version uint64) (Group, bool) {
	if g, ok := c.current[key]; ok && version == CurrentVersion {
		return g, true
	}
	g, ok := c.Lookup.Group(key, version)
	if ok && version == CurrentVersion {
		if c.current == nil {
			c.current = map[string]Group{}
		}
		c.current[key] = g
	}
	return g, ok
}

// resolveAddress returns the destination for a, leaving Original and Via unset.
// If a resolves to a group, it returns the group and a Resolved with only
// Detail set.
func resolveAddress(l Lookup, a mail.Address) (Resolved, *Group) {
	m := findMatch(l, a)
	if m.group != nil {
		return Resolved{Detail: m.detail}, m.group
	}
	return m.destination(l), nil
}

// lookupDomain returns the entry for a's domain. It doesn't fall back to the
// default route.
func lookupDomain(l Lookup, a mail.Address) (Domain, bool) {
	key := DomainKey(a.Domain)
	if key == "" || key == DefaultRoute {
		return Domain{}, false
	}
	return l.Domain(key)
}

// IsInOwnDomain reports whether a is in an accepted or relay domain, so that any
// client may send to it.
func IsInOwnDomain(l Lookup, a mail.Address) bool {
	d, isListed := lookupDomain(l, a)
	return isListed && d.Kind != Outgoing
}

// Relocate returns the current destination for a recipient that was resolved
// earlier, so that queued mail can follow a change to the directory. An address
// in a relay domain always goes to that domain's next hop. For any other,
// Relocate returns false if the address no longer has a destination, or is now
// a group that doesn't include itself. l should come from [ForResolved].
//
// domainWasListed specifies whether the recipient's domain was in the directory
// when it was first resolved. If so, Relocate won't relay the recipient through
// the default route, because removing a domain by mistake must not send its
// mail out of the cluster.
//
// Unlike Resolve, Relocate doesn't expand groups, and it uses findListed rather
// than findMatch, so it doesn't follow alias domains or catch-alls. For
// example:
//
//   - If Alice forwards her mail to Bob and keeps a copy, using a group that
//     includes her own address, Relocate returns just her mailbox. Expanding
//     the group again would send Bob a duplicate.
//   - If Alice's mailbox is removed while she has queued mail, that mail
//     doesn't go to the domain's catch-all, since it was accepted for her.
func Relocate(l Lookup, address string, domainWasListed bool) (r Resolved, ok bool) {
	a, err := mail.ParseAddress(address)
	if err != nil {
		return r, false
	}

	m := findListed(l, a)
	switch {
	// Without hasDomain, the domain is unlisted and no default route leads to a
	// database, so m.destination could only relay the mail or fail it.
	case domainWasListed && !m.hasDomain:
		return r, false
	case m.domain.IsRelayed(): // we've accepted the mail, so relay it even if the address is now unlisted
		return m.domain.relay(a), true
	case m.group != nil && !m.group.IncludesSelf():
		return r, false
	}

	// destination ignores m.group, so a group that includes itself yields only
	// its own address's destination.
	r = m.destination(l)
	return r, r.Kind != Failed
}

// MailboxDatabase returns the database that holds the mailbox for address, or
// false if the address isn't a mailbox.
func MailboxDatabase(l Lookup, address string) (database string, ok bool) {
	// Either value would do, since it only affects relayed addresses.
	const domainWasListed = true
	r, ok := Relocate(l, address, domainWasListed)
	return r.Database, ok && r.Kind == ToMailbox
}

// IsAlias reports whether mail for address is only delivered to other
// addresses, because it's either a mailbox's alias or a group that doesn't
// include itself.
func IsAlias(l Lookup, address string) bool {
	a, err := mail.ParseAddress(address)
	if err != nil {
		return false
	}

	m := findListed(l, a)
	switch {
	case m.group != nil && !m.group.IncludesSelf():
		return true
	case m.mailbox == nil:
		return false
	}
	// Apart from any "+detail", any address but the primary one is an alias.
	a.Local = strings.TrimSuffix(a.Local, m.detail)
	return Key(a) != m.mailbox.Key()
}
