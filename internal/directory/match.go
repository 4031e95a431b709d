package directory

import (
	"cmp"
	"slices"
	"strings"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// Several entries of the directory may fit one address. This file chooses among them, in this order:
//
//  1. The mailbox, alias or group with exactly this address. A group that contains its own address forwards mail
//     and keeps the mail. Only such a group may share its address with a mailbox, and it comes first.
//  2. The mailbox, alias or group of the user, if the address is user+detail.
//  3. The group *@DOMAIN, if its only member is *@OTHER. DOMAIN is then an alias domain, and the search begins
//     again with the same local part in OTHER. So an alias domain refuses the addresses that OTHER refuses,
//     and accepts all addresses if the directory does not have OTHER.
//  4. Any other group *@DOMAIN, which is a catch-all. It gets only addresses that are known not to exist, so it
//     never takes the mail of a mailbox that only the mailbox server knows.

// Wildcard is the local part of the group that gets the unlisted addresses of its domain.
const Wildcard = "*"

// aliasDomainsMax limits a chain of alias domains, which may be a loop.
const aliasDomainsMax = 8

// match is what the directory has for one address.
type match struct {
	address   mail.Address // after alias domains
	domain    Domain
	hasDomain bool // the directory lists the domain, or the default route leads to a database
	mailbox   *Mailbox
	group     *Group
	detail    string // what the address has more than the mailbox or group, with its delimiter
}

func (m match) isListed() bool { return m.mailbox != nil || m.group != nil }

// findMatch applies all four rules to an address.
func findMatch(l Lookup, a mail.Address) match {
	m := findListed(l, a)
	for range aliasDomainsMax {
		if m.isListed() || !m.domain.HasAddresses() {
			break
		}

		g, ok := l.Group(Wildcard+"@"+m.domain.Key(), CurrentVersion)
		if !ok {
			break
		}

		if g.IsCatchAll() {
			if m.domain.RefusesUnlisted() {
				m.group = &g
			}
			break
		}

		// The domain is an alias domain, so search again in the domain that it stands for.
		a.Domain = strings.TrimPrefix(mail.NormalizeAddress(g.Members[0]), Wildcard+"@")
		m = findListed(l, a)
	}
	return m
}

// findListed applies rules 1 and 2 to an address.
func findListed(l Lookup, a mail.Address) match {
	m := match{address: a}
	m.domain, m.hasDomain = findDomain(l, a)
	if !m.hasDomain {
		// A default route to a database stands for each domain that is not listed.
		if route, _ := l.Domain(DefaultRoute); route.Kind == Accepted {
			route.Name = a.Domain
			m.domain, m.hasDomain = route, true
		}
		return m
	}

	if !m.domain.HasAddresses() {
		return m
	}
	m.mailbox, m.group = findEntries(l, a)
	if user, detail := m.domain.cutDetail(a); !m.isListed() && detail != "" {
		m.mailbox, m.group = findEntries(l, user)
		if m.isListed() {
			m.detail = detail
		}
	}
	return m
}

// findEntries returns the mailbox and the group with exactly this address. Each is nil if there is none.
func findEntries(l Lookup, a mail.Address) (mailbox *Mailbox, group *Group) {
	key := Key(a)
	if m, ok := l.Mailbox(key); ok {
		mailbox = &m
		key = m.Key() // mail for an alias is forwarded like that for the mailbox
	}
	if g, ok := l.Group(key, CurrentVersion); ok && a.Local != Wildcard {
		group = &g
	}
	return mailbox, group
}

// findDestination returns where mail for the address goes if no group takes it. The result has no Original and Via.
func (m match) findDestination(l Lookup) Resolved {
	a, d := m.address, m.domain
	switch {
	case !m.hasDomain:
		route, ok := l.Domain(DefaultRoute)
		if !ok {
			refusal := mail.Replyf(550, "5.4.4", "No route to domain %s", DomainKey(a.Domain))
			return Resolved{Address: a.String(), Kind: Failed, Reply: refusal}
		}
		return route.relay(a)
	case m.mailbox != nil:
		return resolveMailbox(l, *m.mailbox, m.detail)
	// There are three reasons to deliver to an unlisted address. The domain may accept every address. Its server
	// may have been asked at RCPT. And every domain must accept mail for postmaster (RFC 5321 §4.5.1).
	case d.RefusesUnlisted() && !isPostmaster(a):
		return Resolved{Address: a.String(), Kind: Failed, Reply: reply.NoMailbox.Reply()}
	case d.Kind == Relay:
		return d.relay(a)
	}

	// Mailbox servers expect the user in lower case, but a detail may be a token or the name of a folder.
	user, detail := d.cutDetail(a)
	a = mail.Address{Local: localKey(user.Local) + detail, Domain: d.Key()}
	return Resolved{Address: a.String(), Kind: ToMailbox, Database: d.Database}
}

// resolveMailbox returns the destination of a listed mailbox. The domain of its main address decides whether that
// is a database or a next hop.
func resolveMailbox(l Lookup, m Mailbox, detail string) Resolved {
	a, _ := mail.ParseAddress(m.Address) // Validate has checked the address
	home, _ := findDomain(l, a)
	detail = CheckDetail(l, m.Address, detail)
	database := cmp.Or(m.Database, home.Database)
	switch {
	case home.Kind == Relay && (home.HasList || database == ""):
		a.Local += detail
		return home.relay(a)
	case database == "": // the domain was removed by force
		return Resolved{Address: a.String(), Kind: Failed, Reply: reply.NoMailbox.Reply()}
	}
	return Resolved{Address: a.String(), Kind: ToMailbox, Database: database, Detail: detail}
}

// CheckDetail returns the detail if it can be added to the address of a mailbox, and otherwise "". The result must be
// a valid address, and must not belong to another mailbox, which would get the mail.
func CheckDetail(l Lookup, mailbox, detail string) string {
	if len(detail) <= 1 { // at most a delimiter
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

// relay returns the destination of an address whose mail goes to the next hop of the domain.
func (d Domain) relay(a mail.Address) Resolved {
	return Resolved{Address: a.String(), Kind: ToRelay, NextHop: d.nextHopOf(a), Listed: d.Name != DefaultRoute}
}

// cutDetail splits user+detail@domain into user@domain and "+detail" (RFC 5233). detail is "" if there is none.
func (d Domain) cutDetail(a mail.Address) (user mail.Address, detail string) {
	i := strings.IndexAny(a.Local, cmp.Or(d.Delimiters, "+"))
	if i <= 0 || d.Delimiters == NoDelimiters {
		return a, ""
	}
	// Mail for the manager of a mailing list must not go to the list (RFC 2142 §6).
	local := strings.ToLower(a.Local)
	isForManager := strings.HasPrefix(local, "owner-") || strings.HasSuffix(local, "-request")
	if a.Local[i] == '-' && isForManager {
		return a, ""
	}
	return mail.Address{Local: a.Local[:i], Domain: a.Domain}, a.Local[i:]
}

// IsCatchAll reports whether the members of the group get the mail for the unknown addresses of its domain.
func (g Group) IsCatchAll() bool {
	isAliasDomain := len(g.Members) == 1 && strings.HasPrefix(g.Members[0], Wildcard+"@")
	return strings.HasPrefix(g.Key(), Wildcard+"@") && !isAliasDomain
}

// KeepsMail reports whether the group contains its own address, which then stands for the mailbox with that address.
func (g Group) KeepsMail() bool {
	key := g.Key()
	return slices.ContainsFunc(g.Members, func(member string) bool { return AddressKey(member) == key })
}

func isPostmaster(a mail.Address) bool { return strings.EqualFold(a.Local, "postmaster") }
