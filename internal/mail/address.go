package mail

import (
	"errors"
	"strings"
	"unicode/utf8"
)

// Address is the address of a mailbox, as in MAIL and RCPT. Addresses come from clients that we do not
// trust, and are later written into commands to other servers. So ParseAddress rejects what is not safe
// there, and String adds the quotes that are needed.
type Address struct {
	Local  string // decoded: without enclosing quotes and escapes
	Domain string // without a dot at the end; empty only for postmaster (RFC 5321 §4.5.1)
}

// ErrAddress means that a text is not a Mailbox of RFC 5321 §4.1.2.
var ErrAddress = errors.New("malformed address")

// Limits of RFC 5321 §4.5.3.1, in bytes. We do not enforce the one for the local part, 64,
// because bulk mailers and ticket systems use longer ones.
const (
	domainMax = 255
	pathMax   = 254 // 256 with the angle brackets
	labelMax  = 63  // one part of a domain (RFC 1035 §2.3.4)
)

// ParseAddress parses an address without angle brackets. It accepts quoted local parts, address
// literals such as [192.0.2.1], and UTF-8 (RFC 6531). It rejects ASCII control characters,
// even in quotes.
//
// It also accepts dots at any place of a local part without quotes, as in a..b@example.org. The
// standard requires quotes there, but mobile operators have given out such addresses.
func ParseAddress(s string) (Address, error) {
	if len(s) > pathMax || !utf8.ValidString(s) {
		return Address{}, ErrAddress
	}
	if strings.EqualFold(s, "postmaster") {
		return Address{Local: s}, nil
	}
	local, rest, ok := parseLocal(s)
	if !ok || !strings.HasPrefix(rest, "@") {
		return Address{}, ErrAddress
	}
	domain := strings.TrimSuffix(rest[1:], ".")
	if !isValidDomain(domain) {
		return Address{}, ErrAddress
	}
	return Address{Local: local, Domain: domain}, nil
}

// String returns the address as used between angle brackets. It quotes the local part if
// necessary, so that a ">" or space in it cannot be taken for syntax.
func (a Address) String() string {
	if a.Domain == "" {
		return quoteLocal(a.Local)
	}
	return quoteLocal(a.Local) + "@" + a.Domain
}

// NormalizeAddress returns an address as Address.String does. It returns s unchanged if it is not
// an address.
func NormalizeAddress(s string) string {
	a, err := ParseAddress(s)
	if err != nil {
		return s
	}
	return a.String()
}

// UTF8 reports whether the address needs SMTPUTF8.
func (a Address) UTF8() bool { return !IsASCII(a.Local) || !IsASCII(a.Domain) }

// parseLocal decodes the local part at the beginning of s, and returns the rest of s.
func parseLocal(s string) (local, rest string, ok bool) {
	if !strings.HasPrefix(s, `"`) {
		i := strings.IndexByte(s, '@')
		if i <= 0 || !isAtom(strings.ReplaceAll(s[:i], ".", "")) {
			return "", "", false
		}
		return s[:i], s[i:], true
	}

	var b strings.Builder
	for i := 1; i < len(s); i++ {
		switch c := s[i]; {
		case c == '"':
			return b.String(), s[i+1:], b.Len() > 0
		case c == '\\' && i+1 < len(s) && s[i+1] >= ' ' && s[i+1] < 0x7f:
			i++
			b.WriteByte(s[i])
		case c == '\\' || c < ' ' || c == 0x7f:
			return "", "", false
		default:
			b.WriteByte(c)
		}
	}
	return "", "", false
}

func quoteLocal(s string) string {
	if isDotString(s) {
		return s
	}
	return `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(s) + `"`
}

// isDotString reports whether a local part needs no quotes: it is a Dot-string of RFC 5321
// §4.1.2, which may contain UTF-8 (RFC 6531 §3.3).
func isDotString(s string) bool {
	for atom := range strings.SplitSeq(s, ".") {
		if atom == "" || !isAtom(atom) {
			return false
		}
	}
	return true
}

// isAtom reports whether all characters of s are allowed in an Atom of RFC 5321 §4.1.2.
func isAtom(s string) bool { return IsPrintable(s) && !strings.ContainsAny(s, ` ()<>[]:;@\,"`) }

func isValidDomain(d string) bool {
	if d == "" || len(d) > domainMax {
		return false
	}

	if literal, ok := strings.CutPrefix(d, "["); ok { // such as [192.0.2.1]
		literal, ok = strings.CutSuffix(literal, "]")
		isPlain := IsASCII(literal) && IsPrintable(literal) && !strings.ContainsAny(literal, "[]\\ <>@\"")
		return ok && literal != "" && isPlain
	}

	for label := range strings.SplitSeq(d, ".") {
		if label == "" || len(label) > labelMax || label[0] == '-' || label[len(label)-1] == '-' {
			return false
		}
		for _, c := range []byte(label) {
			isAlphanumeric := 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9'
			if c < utf8.RuneSelf && !isAlphanumeric && c != '-' && c != '_' {
				return false
			}
		}
	}
	return true
}
