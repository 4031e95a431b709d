package directory

import (
	"strings"

	"golang.org/x/net/idna"
	"golang.org/x/text/unicode/norm"

	"mailraft/internal/mail"
)

// One address can be written in many ways: in upper or lower case, in different forms of Unicode, and with
// an international domain as Unicode or as "xn--…". The directory stores and finds addresses by a key, which
// is the same for all these spellings.

// lookupProfile converts domain names for lookups (UTS #46). It is not transitional, so
// straße.example and strasse.example are different domains.
var lookupProfile = idna.New(idna.MapForLookup(), idna.BidiRule(), idna.Transitional(false), idna.VerifyDNSLength(true))

// Key returns the form of an address by which it is stored and found: the local part in lower case
// and composed (NFC), and the domain as DomainKey returns it. Use it only for our own mailboxes, because
// only the host of a mailbox may ignore the case of the local part (RFC 5321 §2.4).
//
// New versions of Go know more characters. So members with different versions may compute
// different keys for characters that one of them does not know.
func Key(a mail.Address) string {
	return mail.Address{Local: localKey(a.Local), Domain: DomainKey(a.Domain)}.String()
}

func localKey(local string) string { return norm.NFC.String(strings.ToLower(norm.NFC.String(local))) }

// DomainKey returns a domain name in lower case and as A-labels (RFC 5890 §2.3.2.1), without a dot
// at the end. If the name is invalid, it returns the name in lower case, which is never found.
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

// AddressKey is like Key for a text. It returns the text itself if it is not an address.
func AddressKey(s string) string {
	a, err := mail.ParseAddress(s)
	if err != nil {
		return s
	}
	return Key(a)
}
