package mail

import (
	"errors"
	"strings"
	"unicode/utf8"
)

// Address is a mailbox address as it appears in the SMTP MAIL and RCPT
// commands.
//
// Addresses come from untrusted clients and end up in the commands we send to
// other servers. To prevent command injection, ParseAddress rejects unsafe
// characters and String quotes the local part where necessary.
type Address struct {
	Local  string // unquoted and unescaped
	Domain string // no trailing dot; empty only for a bare "postmaster" (RFC 5321 §4.5.1)
}

// ErrAddress is returned for a string that isn't a valid Mailbox as defined in
// RFC 5321 §4.1.2.
var ErrAddress = errors.New("malformed address")

// Length limits from RFC 5321 §4.5.3.1, in bytes. We don't enforce the 64-byte
// limit on local parts, because bulk mailers and ticket systems exceed it.
const (
	maxDomain = 255
	maxPath   = 254 // 256 including the angle brackets
	maxLabel  = 63  // per domain label (RFC 1035 §2.3.4)
)

// ParseAddress parses an address without its angle brackets, and returns
// ErrAddress if it's malformed. It accepts quoted local parts, address literals
// such as [192.0.2.1], and UTF-8 (RFC 6531). ASCII control characters are
// rejected even when quoted.
//
// An unquoted local part may have dots in any position, as in a..b@example.org.
// The RFC requires quotes in that case, but mobile carriers have issued such
// addresses.
func ParseAddress(s string) (Address, error) {
	if len(s) > maxPath || !utf8.ValidString(s) {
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

// String returns the address without angle brackets. The local part is quoted
// if necessary, so that a space or ">" in it can't be mistaken for SMTP syntax.
func (a Address) String() string {
	if a.Domain == "" {
		return quoteLocal(a.Local)
	}
	return quoteLocal(a.Local) + "@" + a.Domain
}

// NormalizeAddress returns s in the form produced by Address.String, or
// unchanged if it isn't a valid address.
func NormalizeAddress(s string) string {
	a, err := ParseAddress(s)
	if err != nil {
		return s
	}
	return a.String()
}

// UTF8 reports whether the address contains non-ASCII characters and therefore
// requires SMTPUTF8 (RFC 6531).
func (a Address) UTF8() bool { return !IsASCII(a.Local) || !IsASCII(a.Domain) }

// parseLocal decodes the local part at the start of s, and returns it along
// with the remaining input.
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

// isDotString reports whether s is a Dot-string (RFC 5321 §4.1.2), that is, a
// local part that needs no quoting. UTF-8 is allowed (RFC 6531 §3.3).
func isDotString(s string) bool {
	for atom := range strings.SplitSeq(s, ".") {
		if atom == "" || !isAtom(atom) {
			return false
		}
	}
	return true
}

// isAtom reports whether s contains only characters allowed in an Atom (RFC
// 5321 §4.1.2).
func isAtom(s string) bool { return IsPrintable(s) && !strings.ContainsAny(s, ` ()<>[]:;@\,"`) }

func isValidDomain(d string) bool {
	if d == "" || len(d) > maxDomain {
		return false
	}

	if literal, ok := strings.CutPrefix(d, "["); ok { // address literal, such as [192.0.2.1]
		literal, ok = strings.CutSuffix(literal, "]")
		isPlain := IsASCII(literal) && IsPrintable(literal) && !strings.ContainsAny(literal, "[]\\ <>@\"")
		return ok && literal != "" && isPlain
	}

	for label := range strings.SplitSeq(d, ".") {
		if label == "" || len(label) > maxLabel || label[0] == '-' || label[len(label)-1] == '-' {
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

// WithoutDetail returns address without any "+detail". The server may not treat
// the two alike, so the result is only suitable for counting, and must never be
// delivered to.
func WithoutDetail(address string) string {
	plus, at := strings.IndexByte(address, '+'), strings.LastIndexByte(address, '@')
	if plus <= 0 || plus > at {
		return address
	}
	return address[:plus] + address[at:]
}
