package directory

import (
	"strings"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// Verify decides whether an SMTP session accepts a recipient, so that mail for unknown addresses is
// refused at RCPT and does not have to be bounced later. It returns nil or a *mail.Reply.
//
// Verify uses the same rules as Resolve, which finds the destination when the message is complete. So an
// accepted address fails later only if the directory has changed, or if it is a group without valid
// members. relay means that the client may send to other domains. The rules:
//
//  1. A domain that is not in the directory needs relay, and a default route (the next hop for all such domains).
//  2. Without relay, a local part that hides another address is refused (see isRouted), unless it is
//     exactly the address of one of our mailboxes or groups.
//  3. All other addresses of a relay domain without a list are accepted.
//  4. In the other domains, the address must lead to a mailbox or a group.
func Verify(l Lookup, a mail.Address, relay bool) error {
	d, ok := findDomain(l, a)
	switch {
	case !ok && relay:
		// Without a default route the reply is temporary, so that the mail waits until an administrator has added one.
		if _, hasRoute := l.Domain(DefaultRoute); !hasRoute {
			return reply.NoRoute.Reply(DomainKey(a.Domain))
		}
		return nil
	case !ok:
		return newRelayDenial(a)
	case !relay && isRouted(a) && (!d.HasAddresses() || !isListed(l, a)):
		return reply.RouteInAddress.Reply()
	}
	if r, g := resolveAddress(l, a); g == nil && r.Kind == Failed {
		return r.Reply
	}
	return nil
}

// FindUnlisted returns the destination of a recipient whose mailbox server must be asked whether it
// exists. It returns false if the directory knows the answer, because the recipient has a mailbox, an
// alias or a group there, or is postmaster. It also returns false unless the domain has the option
// Domain.Verify, with which an administrator chooses to ask the server instead of listing all recipients.
// For an address of an alias domain, the result has the address in the other domain.
func FindUnlisted(l Lookup, a mail.Address) (r Resolved, ok bool) {
	m := findMatch(l, a)
	isOurPostmaster := m.domain.Kind == Accepted && isPostmaster(a)
	if !m.domain.Verify || m.isListed() || isOurPostmaster {
		return r, false
	}
	return m.findDestination(l), true
}

func newRelayDenial(a mail.Address) *mail.Reply {
	return reply.Relaying.Reply(DomainKey(a.Domain))
}

// isRouted reports whether the next hop or the mailbox server may read the local part
// as another address (RFC 5321 appendix F.2: user%host@relay, host!user@relay). It
// would then relay the message to that address, because it trusts the members.
func isRouted(a mail.Address) bool { return strings.ContainsAny(a.Local, "%!@") }

// isListed reports whether the directory has a mailbox, an alias or a group of exactly
// this address. A mailbox with a "+detail" is not enough, because its server may get the
// detail too (NextHop.KeepDetail).
func isListed(l Lookup, a mail.Address) bool {
	mailbox, group := findEntries(l, a)
	return mailbox != nil || group != nil
}
