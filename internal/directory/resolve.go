package directory

import (
	"slices"
	"strings"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// This file finds the destination of each recipient when a message is accepted: a mailbox database, the
// next server of another mail system, or none. Start at Resolve. Every member runs this code when it applies
// the log entry, so the result may depend only on the directory: the list of domains, mailboxes and groups.
//
// The domain of an address decides:
//
//  1. An accepted domain has its mailboxes and groups here. See resolveAccepted.
//  2. Mail for a relay domain goes to the next hop of that domain, a server of another mail system.
//  3. Any other domain uses the default route, which is the relay domain named "*", if there is one.
//
// A domain or an address is "listed" if the directory has an entry for it.

// Lookup finds the objects of the directory, as of one log index.
type Lookup interface {
	Domain(key string) (Domain, bool)
	Mailbox(key string) (Mailbox, bool)                  // by its address or one of its aliases
	Group(key string, version uint64) (g Group, ok bool) // version may be CurrentVersion
}

// CurrentVersion asks Lookup.Group for the current version of a group.
const CurrentVersion = 0

// Kind is the kind of destination of a recipient.
type Kind uint8

// The kinds of destinations.
const (
	ToMailbox Kind = 1 // to a mailbox database
	ToRelay   Kind = 2 // to the next hop of another mail system
	Failed    Kind = 3 // none; the recipient fails with Reply
)

var kindNames = [...]string{ToMailbox: "mailbox", ToRelay: "relay", Failed: "failed"}

// String returns the kind in lower case.
func (k Kind) String() string {
	if int(k) >= len(kindNames) {
		return ""
	}
	return kindNames[k]
}

// Resolved is a recipient with its destination.
type Resolved struct {
	Original string // recipient in the envelope
	Address  string // address of the mailbox, or the address in another domain as given
	Kind     Kind
	Database string      // ToMailbox
	NextHop  string      // ToRelay
	Listed   bool        // ToRelay: the directory has the domain, so the next hop is not that of the default route
	Reply    *mail.Reply // Failed: the reason
	Via      []string    // groups that contain Address, the outermost first, at most 16; must not be changed
}

// Key identifies a recipient within its message: recipients with the same key get one copy.
//
// The key of a relayed recipient keeps the case of the local part, because the other mail system may
// distinguish it (RFC 5321 §2.4). That key also begins with ">", because after a domain has moved, a
// mailbox and a relayed recipient may have the same address.
func (r Resolved) Key() string {
	if a, err := mail.ParseAddress(r.Address); err == nil && r.Kind == ToRelay {
		return ">" + mail.Address{Local: a.Local, Domain: DomainKey(a.Domain)}.String()
	}
	return textKey(r.Address)
}

// Resolve finds the destinations of the recipients in an envelope. It expands groups up to limit
// group members. If rest is not empty, continue with Expand. relay means that the client may send to
// domains that are not listed. Without relay, such recipients of the envelope fail, but members of
// groups can still use the default route.
//
// Each recipient is returned once. If it is in the envelope and in a group, it belongs to the
// envelope. If it is in several groups, it belongs to the first group.
func Resolve(l Lookup, recipients []string, relay bool, limit int) (now []Resolved, rest []GroupRef) {
	x := newExpansion(l, nil, nil)
	var groups []GroupRef
	named := map[string]bool{} // keys of the groups that the envelope has named so far
	for _, original := range recipients {
		a, err := mail.ParseAddress(original)
		if err != nil {
			x.add(Resolved{Original: original, Address: original, Kind: Failed,
				Reply: mail.Replyf(553, "5.1.3", "invalid address")})
			continue
		}
		// Groups are large, so each is read only once, however many addresses group+detail a client invents.
		base, hasDetail := removeDetail(a)
		if named[Key(a)] || hasDetail && named[Key(base)] && !isListed(l, a) {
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
		if named[g.Key()] { // by another "+detail"
			continue
		}
		named[g.Key()] = true
		groups = append(groups, GroupRef{Address: g.Key(), Version: g.Version, Original: original})
	}
	slices.Reverse(groups) // the last one is expanded first
	x.makeMaps(groups)
	x.stack = groups
	return x.run(limit)
}

// resolveAddress returns the destination of an address, without Original and Via, or its group.
func resolveAddress(l Lookup, a mail.Address) (Resolved, *Group) {
	d, listed := findDomain(l, a)
	ok := listed
	if !listed {
		d, ok = l.Domain(DefaultRoute)
	}
	switch {
	case !ok || d.Kind != Accepted && d.Kind != Relay:
		return Resolved{Address: a.String(), Kind: Failed,
			Reply: mail.Replyf(550, "5.4.4", "no route to domain %s", DomainKey(a.Domain))}, nil
	case d.Kind == Relay:
		return Resolved{Address: a.String(), Kind: ToRelay, NextHop: d.nextHopOf(a), Listed: listed}, nil
	}
	return resolveAccepted(l, a, d)
}

// resolveAccepted resolves an address in an accepted domain. In this order, it looks for a mailbox
// or alias, a group, the mailbox, alias or group without "+detail", and a mailbox that need not be
// listed.
func resolveAccepted(l Lookup, a mail.Address, d Domain) (Resolved, *Group) {
	keys := []string{Key(a)}
	if base, ok := removeDetail(a); ok {
		keys = append(keys, Key(base))
	}
	for _, key := range keys {
		if m, ok := l.Mailbox(key); ok {
			return newMailboxResult(mail.NormalizeAddress(m.Address), m.Database), nil
		}
		if g, ok := l.Group(key, CurrentVersion); ok {
			return Resolved{}, &g
		}
	}
	// The address is not listed, but there are three reasons to deliver it to the domain's database anyway.
	// With AnyMailbox, every address counts as a mailbox. With Verify, the mailbox server was asked at RCPT
	// whether the address exists. And every domain must accept mail for postmaster (RFC 5321 §4.5.1).
	if d.AnyMailbox || d.Verify || isPostmaster(a) {
		return newMailboxResult(keys[0], d.Database), nil
	}
	return Resolved{Address: a.String(), Kind: Failed, Reply: reply.NoMailbox.Reply()}, nil
}

func isPostmaster(a mail.Address) bool { return strings.EqualFold(a.Local, "postmaster") }

func newMailboxResult(address, database string) Resolved {
	return Resolved{Address: address, Kind: ToMailbox, Database: database}
}

// findDomain returns the domain of an address. It never returns the default route.
func findDomain(l Lookup, a mail.Address) (Domain, bool) {
	key := DomainKey(a.Domain)
	if key == "" || key == DefaultRoute {
		return Domain{}, false
	}
	return l.Domain(key)
}

// removeDetail returns user@domain for user+detail@domain (RFC 5233). It returns false if there is
// no detail.
func removeDetail(a mail.Address) (mail.Address, bool) {
	i := strings.IndexByte(a.Local, '+')
	if i <= 0 {
		return a, false
	}
	return mail.Address{Local: a.Local[:i], Domain: a.Domain}, true
}

// Detail returns the "detail" of an address user+detail@domain, so that a delivery can pass it on to the
// mailbox server, which may choose a folder by it. mailbox is the address to which the mail is delivered.
// The result is "" unless all of these hold:
//
//   - user@domain is the address or an alias of that mailbox.
//   - user+detail@domain is not itself the address or an alias of a mailbox.
//   - Neither is the mailbox's address with the detail added, because that mailbox would get the mail.
func Detail(l Lookup, address, mailbox string) string {
	a, err := mail.ParseAddress(address)
	to, err2 := mail.ParseAddress(mailbox)
	base, ok := removeDetail(a)
	if err != nil || err2 != nil || !ok {
		return ""
	}
	detail := a.Local[len(base.Local):]
	owner, isBaseListed := l.Mailbox(Key(base))
	_, isAddressListed := l.Mailbox(Key(a))
	_, isResultListed := l.Mailbox(Key(mail.Address{Local: to.Local + detail, Domain: to.Domain}))
	if !isBaseListed || isAddressListed || isResultListed || owner.Key() != Key(to) {
		return ""
	}
	return detail[1:]
}

// Relocate returns the destination that the directory has now for the address of a recipient that was
// resolved before. It returns false if there is none, or if the address belongs to a group now. If
// listed is true, the domain was in the directory, and Relocate does not use the default route: mail of
// a domain that was removed by mistake must not leave the boundary.
func Relocate(l Lookup, address string, listed bool) (r Resolved, ok bool) {
	a, err := mail.ParseAddress(address)
	if err != nil {
		return r, false
	}
	if _, found := findDomain(l, a); listed && !found {
		return r, false
	}
	r, g := resolveAddress(l, a)
	return r, g == nil && r.Kind != Failed
}

// FindDatabase returns the database of the mailbox with an address. It returns false if the address
// does not belong to a mailbox.
func FindDatabase(l Lookup, address string) (database string, ok bool) {
	a, err := mail.ParseAddress(address)
	if err != nil {
		return "", false
	}
	r, g := resolveAddress(l, a)
	return r.Database, g == nil && r.Kind == ToMailbox
}
