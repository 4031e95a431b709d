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

// BaseAddress returns the key of anna@example.org for the subaddress
// anna+shop@example.org (RFC 5233), whose mail was delivered to mailbox. It
// returns "" unless both addresses are known to lead to the same place.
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
	case m.group == nil && m.domain.RefusesUnlisted() && AddressKey(m.findDestination(l).Address) != AddressKey(mailbox):
		return "" // a separate mailbox or alias that has since been removed
	}
	return Key(user)
}
