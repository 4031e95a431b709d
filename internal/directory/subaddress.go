package directory

import (
	"cmp"
	"strings"

	"mailraft/internal/mail"
)

// This file implements subaddresses (RFC 5233), such as anna+shop@example.org.
const (
	// ValidDelimiters are the characters allowed in Domain.Delimiters.
	ValidDelimiters = "+-_.="
	// NoDelimiters is the value of Domain.Delimiters that disables subaddresses.
	NoDelimiters = "none"
)

// DelimitersFor converts a mailbox server's recipient_delimiter setting to a
// value for Domain.Delimiters. Unsupported characters are dropped, and the
// result is NoDelimiters if none are left.
func DelimitersFor(setting string) string {
	isInvalid := func(r rune) bool { return !strings.ContainsRune(ValidDelimiters, r) }
	return cmp.Or(strings.Join(strings.FieldsFunc(setting, isInvalid), ""), NoDelimiters)
}

// ForResolved returns the view of l in which to look up a recipient that was
// resolved earlier, given its [Resolved.IsSubaddress]. An address that wasn't a
// subaddress then doesn't become one. Otherwise, with "-" as a delimiter,
// removing anna-marie@ would give her queued mail to anna@.
func ForResolved(l Lookup, isSubaddress bool) Lookup {
	if isSubaddress {
		return l
	}
	return withoutSubaddresses{l}
}

type withoutSubaddresses struct{ Lookup }

// Domain implements Lookup.
func (l withoutSubaddresses) Domain(key string) (Domain, bool) {
	d, ok := l.Lookup.Domain(key)
	d.Delimiters = NoDelimiters
	return d, ok
}

// BaseAddress returns the normalized base address of a subaddress, so that a
// search for anna@example.org's mail also finds anna+shop@example.org's. It
// returns "" if address isn't a subaddress, or may belong to someone other than
// the user at the base address.
//
// deliveredTo is the recipient that address resolved to when the mail was
// accepted. The directory may have changed since then.
func BaseAddress(l Lookup, address, deliveredTo string) string {
	a, err := mail.ParseAddress(address)
	if err != nil || !strings.ContainsAny(a.Local, ValidDelimiters) {
		return ""
	}

	m := findMatch(l, a)
	base, detail := m.domain.cutDetail(a)
	switch {
	// If the directory can't hold mailboxes for the domain, as with someone
	// else's, we don't know that the delimiter starts a detail.
	case detail == "" || !m.domain.CanListAddresses():
		return ""
	case m.isListed() && m.detail == "": // anna+shop@ has its own mailbox, alias or group entry
		return ""
	// If the directory lists all of the domain's addresses, check that the
	// address still resolves to deliveredTo. If it doesn't, it may have had an
	// entry of its own that has since been removed. An address that's now
	// rejected resolves to itself, and a group has no single mailbox to
	// compare.
	case m.group == nil && m.domain.RejectsUnlisted() && AddressKey(m.destination(l).Address) != AddressKey(deliveredTo):
		return ""
	}
	return Key(base)
}
