package directory

import (
	"cmp"
	"slices"
	"strings"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// This file matches an address against the directory and works out where its
// mail goes. If several entries match an address, they take precedence in this
// order:
//
//  1. The mailbox, alias or group with that exact address. A group may share
//     its address with a mailbox only if it includes itself as a member, which
//     means "forward and keep a copy". The group then takes precedence.
//  2. For a subaddress such as anna+shop@, the mailbox, alias or group for
//     anna@. The "+shop" suffix is called the detail.
//  3. An alias domain, which is stored as a wildcard group with a single
//     wildcard member. If the group *@old.example contains only *@new.example,
//     then anna@old.example is matched again as anna@new.example, and is
//     accepted or rejected just as that address would be. If new.example isn't
//     in the directory, every address in old.example is accepted, provided
//     there's a default route.
//  4. A catch-all, which is any other wildcard group. It only applies if the
//     directory is the complete list of the domain's addresses
//     (Domain.RejectsUnlisted), so it never takes mail from a mailbox that only
//     the mailbox server knows about.

// Wildcard is the local part of a group that defines a catch-all or an alias domain.
const Wildcard = "*"

// maxAliasDomains limits the length of a chain of alias domains, in case it
// loops. At the limit, the address stays in the last domain reached.
const maxAliasDomains = 8

// match holds the directory entries that apply to an address.
type match struct {
	address   mail.Address // after rewriting alias domains
	domain    Domain
	hasDomain bool // the domain is listed, or is covered by a default route to a database
	mailbox   *Mailbox
	group     *Group
	detail    string // suffix removed to match the mailbox or group, including the delimiter
}

func (m match) isListed() bool { return m.mailbox != nil || m.group != nil }

// findMatch matches a against the directory, following alias domains and catch-alls.
func findMatch(l Lookup, a mail.Address) match {
	m := findListed(l, a)
	for range maxAliasDomains {
		if m.isListed() || !m.domain.CanListAddresses() {
			break
		}

		g, ok := l.Group(Wildcard+"@"+m.domain.Key(), CurrentVersion)
		if !ok {
			break
		}

		if g.IsCatchAll() {
			if m.domain.RejectsUnlisted() {
				m.group = &g
			}
			break
		}

		// This is an alias domain. Start over in its target domain.
		a.Domain = strings.TrimPrefix(mail.NormalizeAddress(g.Members[0]), Wildcard+"@")
		m = findListed(l, a)
	}
	return m
}

// findListed is like findMatch, but ignores alias domains and catch-alls.
func findListed(l Lookup, a mail.Address) match {
	m := match{address: a}
	m.domain, m.hasDomain = lookupDomain(l, a)
	if !m.hasDomain {
		// A default route of kind Accepted acts as the entry for every unlisted
		// domain. One of kind Relay is handled later, by match.destination. If
		// there's no default route, Kind is zero.
		if route, _ := l.Domain(DefaultRoute); route.Kind == Accepted {
			route.Name = a.Domain
			m.domain, m.hasDomain = route, true
		}
		return m
	}

	if !m.domain.CanListAddresses() {
		return m
	}
	m.mailbox, m.group = lookupEntries(l, a)
	if user, detail := m.domain.cutDetail(a); !m.isListed() && detail != "" {
		m.mailbox, m.group = lookupEntries(l, user)
		if m.isListed() {
			m.detail = detail
		}
	}
	return m
}

// lookupEntries returns the mailbox whose primary address or alias is exactly
// a. It also returns the group at that mailbox's primary address, or at a if
// there's no such mailbox. Either or both may be nil. The literal address
// *@DOMAIN doesn't match that domain's wildcard group.
func lookupEntries(l Lookup, a mail.Address) (mailbox *Mailbox, group *Group) {
	key := Key(a)
	if m, ok := l.Mailbox(key); ok {
		mailbox = &m
		key = m.Key() // a group at the primary address also forwards mail sent to the aliases
	}
	if g, ok := l.Group(key, CurrentVersion); ok && a.Local != Wildcard {
		group = &g
	}
	return mailbox, group
}

// destination returns the database or next hop that the address's mail goes to,
// or a Failed result. It ignores m.group, so callers that expand groups must
// check for one first. The result's Original and Via are left unset.
func (m match) destination(l Lookup) Resolved {
	a, d := m.address, m.domain
	switch {
	case !m.hasDomain:
		route, ok := l.Domain(DefaultRoute)
		if !ok {
			rejection := mail.Replyf(550, "5.4.4", "No route to domain %s", DomainKey(a.Domain))
			return Resolved{Address: a.String(), Kind: Failed, Reply: rejection}
		}
		return route.relay(a)
	case m.mailbox != nil:
		return resolveMailbox(l, *m.mailbox, m.detail)
	// Reject an unlisted address if the directory is the complete list for its
	// domain. Every domain must accept postmaster, though (RFC 5321 §4.5.1).
	case d.RejectsUnlisted() && !isPostmaster(a):
		return Resolved{Address: a.String(), Kind: Failed, Reply: reply.NoMailbox.Reply()}
	case d.IsRelayed():
		return d.relay(a)
	}

	// The address is unlisted, but goes to the domain's database anyway.
	// Mailbox servers expect a lowercase username. Unlike for a listed mailbox,
	// the detail stays in the address. Preserve its case, since it may be a
	// token or a folder name.
	user, detail := d.cutDetail(a)
	a = mail.Address{Local: localKey(user.Local) + detail, Domain: d.Key()}
	hasOwnEntry := m.group != nil && m.detail == ""
	return Resolved{Address: a.String(), Kind: ToMailbox, Database: d.Database, IsSubaddress: detail != "" && !hasOwnEntry}
}

// resolveMailbox returns the destination of a listed mailbox. The domain of its
// primary address determines whether that's a database or a next hop. For a
// database, the detail is returned separately, because it's only passed to the
// server if NextHop.KeepDetail is set.
func resolveMailbox(l Lookup, m Mailbox, detail string) Resolved {
	a, _ := mail.ParseAddress(m.Address) // already checked by Validate
	home, _ := lookupDomain(l, a)
	detail = UsableDetail(l, m.Address, detail)
	database := cmp.Or(m.Database, home.Database)
	switch {
	// A relay domain's mail goes to its next hop. The exception is a mailbox
	// left over from before the domain started relaying everything (no
	// ListedOnly). It can still be reached through an alias in another domain, and
	// keeps using its own database if it has one.
	case home.IsRelayed() && (home.ListedOnly || database == ""):
		a.Local += detail
		r := home.relay(a)
		r.IsSubaddress = detail != ""
		return r
	case database == "": // the domain has been removed, and the mailbox has no database of its own
		return Resolved{Address: a.String(), Kind: Failed, Reply: reply.NoMailbox.Reply()}
	}
	return Resolved{Address: a.String(), Kind: ToMailbox, Database: database, Detail: detail}
}

// UsableDetail returns detail, such as "+shop", if it can safely be appended to
// the local part of mailbox. Otherwise it returns "". The combined address must
// be valid and must not itself be a mailbox or alias, which would receive the
// mail instead.
func UsableDetail(l Lookup, mailbox, detail string) string {
	if len(detail) <= 1 { // empty, or just a delimiter
		return ""
	}
	a, _ := mail.ParseAddress(mailbox)
	a.Local += detail
	_, err := mail.ParseAddress(a.String())
	if _, isTaken := l.Mailbox(Key(a)); isTaken || err != nil {
		return ""
	}
	return detail
}

// relay returns a destination that routes a to the next hop of d, which is
// either a's own domain or the default route.
func (d Domain) relay(a mail.Address) Resolved {
	_, detail := d.cutDetail(a)
	return Resolved{Address: a.String(), Kind: ToRelay, IsSubaddress: detail != "",
		NextHop: d.nextHopFor(a), HasDomainRoute: d.Kind == Relay && d.Name != DefaultRoute}
}

// cutDetail splits the subaddress user+detail@domain into user@domain and
// "+detail" (RFC 5233). If a isn't a subaddress, it returns a and "".
func (d Domain) cutDetail(a mail.Address) (user mail.Address, detail string) {
	i := strings.IndexAny(a.Local, cmp.Or(d.Delimiters, "+"))
	if i <= 0 || d.Delimiters == NoDelimiters {
		return a, ""
	}
	// If "-" is a delimiter, don't split addresses like list-request or
	// owner-list. They belong to a mailing list's manager, whose mail could
	// otherwise go to the list itself (RFC 2142 §6).
	local := strings.ToLower(a.Local)
	isForManager := strings.HasPrefix(local, "owner-") || strings.HasSuffix(local, "-request")
	if a.Local[i] == '-' && isForManager {
		return a, ""
	}
	return mail.Address{Local: a.Local[:i], Domain: a.Domain}, a.Local[i:]
}

// IsCatchAll reports whether g receives the mail for unknown addresses in its
// domain. It returns false for a group that defines an alias domain.
func (g Group) IsCatchAll() bool {
	isAliasDomain := len(g.Members) == 1 && strings.HasPrefix(g.Members[0], Wildcard+"@")
	return strings.HasPrefix(g.Key(), Wildcard+"@") && !isAliasDomain
}

// IncludesSelf reports whether g has its own address as a member. Such a group
// delivers to the mailbox at that address as well as forwarding to its other
// members.
func (g Group) IncludesSelf() bool {
	key := g.Key()
	return slices.ContainsFunc(g.Members, func(member string) bool { return AddressKey(member) == key })
}

func isPostmaster(a mail.Address) bool { return strings.EqualFold(a.Local, "postmaster") }
