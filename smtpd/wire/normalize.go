package wire

import (
	"errors"
	"math"
	"regexp"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"mailraft/internal/mail"
)

// normalizeCommand rewrites a MAIL or RCPT command in standard form, so that
// go-smtp and later code only have to handle that form. Real clients send
// nonstandard addresses and parameters that other servers accept, and rejecting
// them would bounce the message. For example, "MAIL FROM: <<root>> AUTH=<>"
// becomes "MAIL FROM:<root@example.com>".
//
// Unqualified addresses get Config.DefaultDomain, since every server must
// accept <postmaster> (RFC 5321 §4.5.1) and devices often send as <root>. A
// command with an invalid address is returned unchanged, unless it's the sender
// of a message that an upstream server has announced with XFORWARD. Such a
// sender becomes the null sender.
func (c *Conn) normalizeCommand(verb, command string) string {
	if displayName.MatchString(command) && c.cfg.MayRelay(c) {
		command = displayName.ReplaceAllString(command, "$1<$2$3$4>")
	}

	path, parameters, ok := SplitCommand(command)
	if !ok {
		return command
	}

	if path != "" {
		a, err := mail.ParseAddress(path)
		if err != nil || a.Domain == "" {
			a, err = mail.ParseAddress(path + "@" + c.cfg.DefaultDomain)
		}
		switch {
		case err == nil:
			path = a.String()
		case verb == "MAIL" && c.IsForwarded:
			path = "" // otherwise go-smtp would reject mail that the upstream server has already accepted
		default:
			return command
		}
	}

	name, _, _ := strings.Cut(command, ":")
	return strings.Join(append([]string{name + ":<" + path + ">"}, normalizeParameters(parameters)...), " ")
}

// token matches one character or quoted string of a name or address. It excludes
// commas, which would make a list of addresses.
const token = `(?:"(?:[^"\\]|\\.)*"|[^"<>,])`

// displayName matches a MAIL or RCPT command up to the end of an address that
// comes with a name, as sent by applications that copy it from the header. It
// captures the text up to the colon, and the address.
var displayName = regexp.MustCompile(`^([^:]*:)\s*(?:` +
	`<` + token + `+<(` + token + `*)>\s*>|` + // <Name <address>>
	`<(` + token + `+)\([^"()<>]*\)\s*>|` + // <address (Name)>
	`[^"<>,\s]+<(` + token + `*)>)`) // Name<address>

// SplitCommand splits a MAIL or RCPT command into its address and parameters.
// It strips any source route (the "@relay:" in <@relay:user@domain>, RFC 5321
// appendix C), whitespace around the address and repeated angle brackets. For
// compatibility with old clients, the brackets are optional if the address has
// a domain.
//
// path is empty for the null sender. ok is false if the address is missing or
// its bracket isn't closed.
func SplitCommand(command string) (path, parameters string, ok bool) {
	_, argument, _ := strings.Cut(command, ":")
	argument = strings.TrimLeft(argument, " \t")
	rest := strings.TrimLeft(argument, "<")
	brackets := len(argument) - len(rest)
	if brackets == 0 {
		path, parameters, _ = strings.Cut(rest, " ")
		return path, parameters, strings.Contains(path, "@")
	}

	rest = strings.TrimLeft(rest, " \t")
	if strings.HasPrefix(rest, "@") {
		if _, rest, ok = strings.Cut(rest, ":"); !ok {
			return "", "", false
		}
	}

	end := indexUnquoted(rest, '>')
	if end < 0 {
		return "", "", false
	}
	path, rest = strings.Trim(rest[:end], " \t"), rest[end:]
	for ; brackets > 0; brackets-- {
		rest = strings.TrimPrefix(rest, ">")
	}
	return path, strings.TrimLeft(rest, " \t"), true
}

// indexUnquoted returns the index of the first c in s that's outside a quoted
// string, or -1 if there is none.
func indexUnquoted(s string, c byte) int {
	quoted := false
	for i := 0; i < len(s); i++ {
		switch {
		case s[i] == '\\' && quoted:
			i++
		case s[i] == '"':
			quoted = !quoted
		case s[i] == c && !quoted:
			return i
		}
	}
	return -1
}

// normalizeParameters fixes or drops malformed informational parameters, since
// they're no reason to reject a message. AUTH is always dropped because we
// don't use it (RFC 4954 §5).
func normalizeParameters(text string) (list []string) {
	for p := range strings.FieldsSeq(text) {
		name, value, _ := strings.Cut(p, "=")
		switch strings.ToUpper(name) {
		case "SIZE":
			p = clampSize(p, value)
		case "AUTH":
			p = ""
		case "ENVID":
			p = normalizeENVID(value)
		case "ORCPT":
			p = normalizeORCPT(value)
		}
		if p != "" {
			list = append(list, p)
		}
	}
	return list
}

// clampSize caps a SIZE parameter at math.MaxUint32, because go-smtp treats
// larger values as a syntax error. The capped value still exceeds any size
// limit.
func clampSize(parameter, value string) string {
	n, err := strconv.ParseUint(value, 10, 64)
	if errors.Is(err, strconv.ErrRange) || err == nil && n > math.MaxUint32 {
		return "SIZE=" + strconv.Itoa(math.MaxUint32)
	}
	return parameter
}

// normalizeENVID returns a correctly encoded ENVID parameter, or "" if value is
// unusable.
func normalizeENVID(value string) string {
	if id := DecodeENVID(value); id != "" {
		return "ENVID=" + mail.EncodeXtext(id)
	}
	return ""
}

// DecodeENVID decodes the value of an ENVID parameter, which is the sender's
// identifier for the message in DSNs (RFC 3461 §4.4). The encoding is xtext,
// which escapes special bytes as "+" and two hex digits. It returns "" if the
// value is empty, too long or not printable ASCII.
func DecodeENVID(value string) string {
	id, _ := mail.DecodeXtext(value) // invalid escapes are taken literally
	if len(id) > mail.MaxENVID || !mail.IsPrintable(id) || !mail.IsASCII(id) {
		return ""
	}
	return id
}

var utf8XtextEncoder = strings.NewReplacer(`\`, `\x{5C}`, "+", `\x{2B}`, "=", `\x{3D}`, " ", `\x{20}`)

// normalizeORCPT returns a correctly encoded ORCPT parameter, or "" if value is
// unusable.
func normalizeORCPT(value string) string {
	switch kind, address, _ := strings.Cut(DecodeORCPT(value), ";"); kind {
	case "rfc822":
		return "ORCPT=rfc822;" + mail.EncodeXtext(address)
	case "utf-8":
		return "ORCPT=utf-8;" + utf8XtextEncoder.Replace(address)
	}
	return ""
}

// DecodeORCPT decodes the value of an ORCPT parameter, which gives the original
// recipient for DSNs as a type and an address, such as
// "rfc822;anna@example.com" (RFC 3461 §4.2, RFC 6533 §3). It tolerates clients
// that omit the type or don't encode "+" and "=". It returns "" if the address
// is empty, too long, not printable or of an unknown type.
func DecodeORCPT(value string) string {
	kind, address, typed := strings.Cut(value, ";")
	if !typed {
		kind, address = "rfc822", value
	}

	kind = strings.ToLower(kind)
	isValid := mail.IsASCII
	switch kind {
	case "rfc822":
		address, _ = mail.DecodeXtext(address) // invalid escapes are taken literally
	case "utf-8":
		address = decodeUnicode(address)
		if strings.ContainsFunc(address, func(r rune) bool { return r != ' ' && unicode.IsSpace(r) }) {
			return "" // go-smtp would split the parameter at the whitespace
		}
		isValid = utf8.ValidString
	default:
		return ""
	}

	tooLong := len(kind)+len(";")+len(address) > mail.MaxORCPT
	if address == "" || tooLong || !mail.IsPrintable(address) || !isValid(address) {
		return ""
	}
	return kind + ";" + address
}

// unicodeEscape matches an escaped code point, such as \x{E9} for "é".
var unicodeEscape = regexp.MustCompile(`\\x\{[0-9A-F]{2,6}\}`)

// decodeUnicode decodes the \x{HEX} escapes in utf-8-addr-xtext (RFC 6533 §3).
func decodeUnicode(s string) string {
	return unicodeEscape.ReplaceAllStringFunc(s, func(code string) string {
		n, _ := strconv.ParseUint(code[len(`\x{`):len(code)-1], 16, 32) // can't fail: the pattern only matches hex digits
		return string(rune(n))
	})
}
