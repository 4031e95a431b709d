package directory

import (
	"cmp"
	"strings"

	"mailraft/internal/mail"
)

const (
	// ValidDelimiters are the characters allowed in Domain.Delimiters.
	ValidDelimiters = "+-_.="
	// NoDelimiters is the value of Domain.Delimiters that disables subaddresses.
	NoDelimiters = "none"
)

// DelimitersFor converts a mailbox server's recipient_delimiter setting to a
// value for Domain.Delimiters. Unsupported characters are dropped.
func DelimitersFor(setting string) string {
	isInvalid := func(r rune) bool { return !strings.ContainsRune(ValidDelimiters, r) }
	return cmp.Or(strings.Join(strings.FieldsFunc(setting, isInvalid), ""), NoDelimiters)
}

// BaseAddress strips the detail from a subaddress (RFC 5233) and returns the
// resulting key, such as anna@example.org for anna+shop@example.org. mailbox is
// where the subaddress's mail was delivered. The result is "" unless both
// addresses are known to resolve to the same place.
func BaseAddress(l Lookup, address, mailbox string) string {
	a, err := mail.ParseAddress(address)
	if err != nil || !strings.ContainsAny(a.Local, ValidDelimiters) {
		return ""
	}

	m := findMatch(l, a)
	user, detail := m.domain.cutDetail(a)
	switch {
	case detail == "" || !m.domain.HasAddresses():
		return ""
	case m.isListed() && m.detail == "": // a mailbox, alias or group in its own right
		return ""
	case m.group == nil && m.domain.RejectsUnlisted() && AddressKey(m.destination(l).Address) != AddressKey(mailbox):
		return "" // a separate mailbox or alias that has since been removed
	}
	return Key(user)
}
