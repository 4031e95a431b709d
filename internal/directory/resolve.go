package directory

import (
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// This file finds the destination of each recipient when a message is accepted: a mailbox database, the
// next server of another mail system, or none. Start at Resolve. Every member runs this code when it applies
// the log entry, so the result may depend only on the directory, which has an entry for each domain, mailbox and group.
// A domain or an address is "listed" if the directory has an entry for it.
//
// The domain of an address decides:
//
//  1. An accepted domain has its mailboxes and groups here. See match.go.
//  2. Mail for a relay domain goes to the next hop of that domain, a server of another mail system. If the directory
//     also has the addresses of that domain (Domain.HasList), match.go applies to it as well.
//  3. Any other domain uses the default route, which is the domain named "*", if there is one.

// Lookup finds the objects of the directory, as of one log index.
type Lookup interface {
	Domain(key string) (Domain, bool)
	Mailbox(key string) (Mailbox, bool)                  // by its address or one of its aliases
	Group(key string, version uint64) (g Group, ok bool) // version may be CurrentVersion
}

// CurrentVersion asks Lookup.Group for the current version of a group.
const CurrentVersion = 0

// SingleHop is a Lookup without addresses, in which all mail goes to one next hop.
type SingleHop string

// Domain implements Lookup.
func (h SingleHop) Domain(key string) (Domain, bool) {
	return Domain{Name: DefaultRoute, Kind: Relay, NextHop: string(h)}, key == DefaultRoute
}

// Mailbox implements Lookup.
func (SingleHop) Mailbox(string) (Mailbox, bool) { return Mailbox{}, false }

// Group implements Lookup.
func (SingleHop) Group(string, uint64) (Group, bool) { return Group{}, false }

// Kind is the kind of destination of a recipient.
type Kind uint8

// The kinds of destinations.
const (
	ToMailbox Kind = 1 // to a mailbox database
	ToRelay   Kind = 2 // to the next hop of another mail system
	Failed    Kind = 3 // none; the recipient fails with Reply
)

var kindNames = map[Kind]string{ToMailbox: "mailbox", ToRelay: "relay", Failed: "failed"}

// String returns the kind in lower case.
func (k Kind) String() string { return kindNames[k] }

// Resolved is a recipient with its destination.
type Resolved struct {
	Original string // recipient in the envelope
	Address  string // address of the mailbox, or the address in another domain as given
	Kind     Kind
	Database string      // it is set for ToMailbox
	Detail   string      // ToMailbox: "+detail" as the sender or a group has written it, if Address lacks it
	NextHop  string      // it is set for ToRelay
	Listed   bool        // ToRelay: the domain is listed, so the next hop is not that of the default route
	Reply    *mail.Reply // it is set for Failed, and gives the reason
	Via      []string    // groups that contain Address, the outermost first, at most 16; must not be changed
}

// Key identifies a recipient within its message: recipients with the same key get the message once.
//
// The key of a relayed recipient keeps the case of the local part, because the other mail system may
// distinguish it (RFC 5321 §2.4). That key also begins with ">", because after a domain has moved, a
// mailbox and a relayed recipient may have the same address.
func (r Resolved) Key() string {
	if a, err := mail.ParseAddress(r.Address); err == nil && r.Kind == ToRelay {
		return ">" + mail.Address{Local: a.Local, Domain: DomainKey(a.Domain)}.String()
	}
	return AddressKey(r.Address)
}

// Resolve finds the destinations of the recipients in an envelope. It expands groups up to limit
// group members. If rest is not empty, continue with Expand. relay means that the client may send to
// domains that are not listed. Without relay, such recipients of the envelope fail, but members of
// groups can still use the default route.
//
// Each recipient is returned once. If it is in the envelope and in a group, it belongs to the
// envelope. If it is in several groups, it belongs to the first group.
func Resolve(l Lookup, recipients []string, relay bool, limit int) (now []Resolved, rest []GroupRef) {
	l = &groupCache{Lookup: l}
	x := newExpansion(l, nil)

	// Add the single recipients at once, and collect the groups, which are expanded after them.
	var groups []GroupRef
	named := map[string]bool{} // keys of the groups that the envelope has named so far
	for _, original := range recipients {
		a, err := mail.ParseAddress(original)
		if err != nil {
			x.add(Resolved{Original: original, Address: original, Kind: Failed,
				Reply: mail.Replyf(553, "5.1.3", "Invalid address")})
			continue
		}

		r, g := resolveAddress(l, a)
		if g == nil {
			if _, listed := findDomain(l, a); !listed && !relay {
				r = Resolved{Address: a.String(), Kind: Failed, Reply: newRelayDenial(a)}
			}
			r.Original = original
			x.add(r)
			continue
		}

		if named[g.Key()] { // by another address
			continue
		}
		named[g.Key()] = true
		groups = append(groups, GroupRef{Address: g.Key(), Version: g.Version, Original: original, Detail: r.Detail})
	}

	slices.Reverse(groups) // the last one is expanded first
	return x.run(groups, limit)
}

// ResolveOne returns the destination of one address, which may be in any domain. It returns false for a group.
func ResolveOne(l Lookup, address string) (Resolved, bool) {
	const relay, limit = true, 1
	found, rest := Resolve(l, []string{address}, relay, limit)
	if len(found) != 1 || len(rest) > 0 || len(found[0].Via) > 0 {
		return Resolved{}, false
	}
	return found[0], true
}

// IsMoved reports whether a change of the directory takes the mail for an address away from all its destinations: the
// mail is refused afterwards, or goes to other databases, next hops or people. It returns false if the mail was refused before.
func IsMoved(before, after Lookup, address string) bool {
	const relay, limit = true, 1000 // the first members of a large group stand for all of them
	type destination struct{ recipient, database, nextHop string }

	destinations := map[destination]bool{}
	old, _ := Resolve(before, []string{address}, relay, limit)
	for _, r := range old {
		if r.Kind != Failed {
			destinations[destination{recipient: r.Key(), database: r.Database, nextHop: r.NextHop}] = true
		}
	}

	next, _ := Resolve(after, []string{address}, relay, limit)
	stays := func(r Resolved) bool {
		return destinations[destination{recipient: r.Key(), database: r.Database, nextHop: r.NextHop}]
	}
	return len(destinations) > 0 && !slices.ContainsFunc(next, stays)
}

// groupCache reads each group only once, because groups are large, and a client can invent any number of addresses
// that lead to the same group.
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

// resolveAddress returns the destination of an address, without Original and Via. If the address leads to a group,
// it returns the group, and a Resolved that has only the Detail.
func resolveAddress(l Lookup, a mail.Address) (Resolved, *Group) {
	m := findMatch(l, a)
	if m.group != nil {
		return Resolved{Detail: m.detail}, m.group
	}
	return m.findDestination(l), nil
}

// findDomain returns the domain of an address. It never returns the default route.
func findDomain(l Lookup, a mail.Address) (Domain, bool) {
	key := DomainKey(a.Domain)
	if key == "" || key == DefaultRoute {
		return Domain{}, false
	}
	return l.Domain(key)
}

// Relocate returns the destination that the directory has now for the address of a recipient that was
// resolved before. It returns false if there is none, or if the address belongs to a group now.
//
// listed means that the domain of the address was listed when the recipient was resolved. Relocate then does not relay by
// the default route, because mail of a domain that was removed by mistake must not leave the boundary.
//
// Unlike Resolve, it expands no groups, and follows neither alias domains nor catch-alls. For example:
//
//   - Alice forwards her mail to Bob and keeps it, by a group that contains her own address. Relocate returns her
//     mailbox. If it expanded the group again, Bob would get the message twice.
//   - Alice's mailbox is removed while mail for it is queued. The catch-all of her domain does not get that mail,
//     because it was accepted for her.
func Relocate(l Lookup, address string, listed bool) (r Resolved, ok bool) {
	a, err := mail.ParseAddress(address)
	if err != nil {
		return r, false
	}

	m := findListed(l, a)
	switch {
	case listed && !m.hasDomain:
		return r, false
	case m.domain.Kind == Relay: // the next hop decides about accepted mail, even if the address is no longer listed
		return m.domain.relay(a), true
	case m.group != nil && !m.group.KeepsMail():
		return r, false
	}

	r = m.findDestination(l)
	return r, r.Kind != Failed
}

// FindDatabase returns the database of the mailbox with an address. It returns false if the address
// does not belong to a mailbox.
func FindDatabase(l Lookup, address string) (database string, ok bool) {
	const listed = true
	r, ok := Relocate(l, address, listed)
	return r.Database, ok && r.Kind == ToMailbox
}

// IsAlias reports whether the mail for an address goes only to other addresses: to the mailbox that has it as an alias, or to the
// members of a group.
func IsAlias(l Lookup, address string) bool {
	a, err := mail.ParseAddress(address)
	if err != nil {
		return false
	}

	m := findListed(l, a)
	switch {
	case m.group != nil && !m.group.KeepsMail():
		return true
	case m.mailbox == nil:
		return false
	}
	a.Local = strings.TrimSuffix(a.Local, m.detail)
	return Key(a) != m.mailbox.Key()
}
