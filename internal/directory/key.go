package directory

import (
	"strings"

	"golang.org/x/net/idna"
	"golang.org/x/text/unicode/norm"

	"mailraft/internal/mail"
)

// The same address can be spelled in many ways: in upper or lower case, in
// different Unicode normalization forms, and with an internationalized domain
// in Unicode or Punycode ("xn--…"). The directory therefore indexes addresses
// by a normalized form, called the key.

// lookupProfile maps domain names for lookup (UTS #46). It uses nontransitional
// processing, so straße.example and strasse.example are distinct.
var lookupProfile = idna.New(idna.MapForLookup(), idna.BidiRule(), idna.Transitional(false), idna.VerifyDNSLength(true))

// Key returns the directory key for a. The local part is lowercased and
// normalized to NFC, and the domain is normalized by [DomainKey]. Only use it
// for our own addresses, since only the destination host may treat a local part
// as case-insensitive (RFC 5321 §2.4).
//
// The result depends on Go's Unicode tables. Members built with different Go
// versions may compute different keys for characters that only one of them
// knows.
func Key(a mail.Address) string {
	return mail.Address{Local: localKey(a.Local), Domain: DomainKey(a.Domain)}.String()
}

// localKey normalizes before lowercasing so that equivalent spellings get the
// same lowercase letters, and again afterward because the result may not be in
// NFC.
func localKey(local string) string { return norm.NFC.String(strings.ToLower(norm.NFC.String(local))) }

// DomainKey returns the directory key for a domain, which is its lowercase
// ASCII form (A-labels, RFC 5890 §2.3.2.1) without a trailing dot. For example,
// "Bücher.example." becomes "xn--bcher-kva.example". An invalid name is just
// lowercased, and won't match any entry.
func DomainKey(name string) string {
	name = strings.TrimSuffix(name, ".")
	if mail.IsASCII(name) {
		return strings.ToLower(name)
	}
	if a, err := lookupProfile.ToASCII(name); err == nil {
		return a
	}
	return strings.ToLower(name)
}

// AddressKey parses s as an address and returns its [Key]. If s can't be
// parsed, it's returned unchanged.
func AddressKey(s string) string {
	a, err := mail.ParseAddress(s)
	if err != nil {
		return s
	}
	return Key(a)
}
