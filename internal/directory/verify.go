package directory

import (
	"strings"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// Verify checks a recipient at RCPT time, so that mail for unknown addresses
// can be rejected instead of bounced later. It returns nil or a *mail.Reply.
// mayRelay specifies whether the client may send to domains that aren't ours.
// The rules are:
//
//  1. An address in an outgoing domain is only accepted if mayRelay is set. One
//     in an unlisted domain also needs a default route.
//  2. Unless mayRelay is set, a local part that embeds another address, such as
//     user%host, is rejected if it doesn't exactly match one of our mailboxes
//     or groups.
//  3. An unlisted address in an alias domain is accepted only if the same local
//     part has a destination in the target domain.
//  4. Otherwise, if the directory has the complete list of a domain's addresses
//     (see [Domain.RejectsUnlisted]), the address must resolve to a mailbox or
//     group, or be postmaster.
//  5. Any other address is accepted here, though [NeedsVerification] may call
//     for a further check with its server.
//
// Verify routes addresses the same way as [Resolve], which runs once the whole
// message has arrived. A recipient that passes Verify can only fail in Resolve
// if the directory has changed or it's a group with no valid members.
func Verify(l Lookup, a mail.Address, mayRelay bool) error {
	d, isListedDomain := lookupDomain(l, a)
	switch {
	case !isListedDomain && mayRelay:
		// Defer rather than reject, so that the client keeps the mail until an
		// administrator adds a default route.
		if _, hasRoute := l.Domain(DefaultRoute); !hasRoute {
			return reply.NoRoute.Reply(DomainKey(a.Domain))
		}
		return nil
	case !mayRelay && !IsInOwnDomain(l, a):
		return relayDenied(a)
	// Rule 2. An entry only counts if its domain can have mailboxes and groups.
	case !mayRelay && isSourceRouted(a) && (!d.CanListAddresses() || !hasExactEntry(l, a)):
		return reply.RouteInAddress.Reply()
	}
	// resolveAddress applies rules 3 to 5. It returns either a group, which is
	// always accepted, or a destination.
	if dest, group := resolveAddress(l, a); group == nil && dest.Kind == Failed {
		return dest.Reply
	}
	return nil
}

// NeedsVerification reports whether a must be checked with its mailbox server
// or next hop, and if so returns its destination. For an address in an alias
// domain, r.Address is in the target domain.
//
// Only domains with [Domain.Verify] set use verification. It's skipped for
// addresses that are already known to exist: listed mailboxes, aliases and
// groups, and an accepted domain's postmaster.
func NeedsVerification(l Lookup, a mail.Address) (r Resolved, ok bool) {
	m := findMatch(l, a)
	isOurPostmaster := m.domain.Kind == Accepted && isPostmaster(a)
	if !m.domain.Verify || m.isListed() || isOurPostmaster {
		return r, false
	}
	return m.destination(l), true
}

func relayDenied(a mail.Address) *mail.Reply {
	return reply.Relaying.Reply(DomainKey(a.Domain))
}

// isSourceRouted reports whether a downstream server might interpret a's local
// part as another address, as in user%host@relay or host!user@relay (RFC 5321
// appendix F.2). That server trusts the cluster, so it would relay the message
// there.
func isSourceRouted(a mail.Address) bool { return strings.ContainsAny(a.Local, "%!@") }

// hasExactEntry reports whether the directory has a mailbox, alias or group for
// the exact address a. A subaddress of a listed mailbox doesn't count.
// Otherwise, a client could hide a source route in the suffix, as in
// anna+user%host@, which may be passed on to the mailbox server
// (NextHop.KeepDetail).
func hasExactEntry(l Lookup, a mail.Address) bool {
	mailbox, group := lookupEntries(l, a)
	return mailbox != nil || group != nil
}
