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

// standardize returns a MAIL or RCPT command in the form of the standard. Real clients also
// send addresses and parameters that the standard does not allow, and other servers accept
// them. If this server refused them, the client would return the message to its sender. After
// this rewriting, go-smtp and all later code need to know only the standard form.
//
// An address without a domain gets Config.DefaultDomain: every server must accept
// <postmaster> (RFC 5321 §4.5.1), and devices send as <root>. If the address is invalid,
// the command is returned unchanged, unless it is the sender of forwarded mail.
func (c *Conn) standardize(verb, command string) string {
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
			path = "" // go-smtp would refuse it, and the server in front could never pass the message on
		default:
			return command
		}
	}

	name, _, _ := strings.Cut(command, ":")
	return strings.Join(append([]string{name + ":<" + path + ">"}, standardizeParameters(parameters)...), " ")
}

// SplitCommand returns the address and the parameters of a MAIL or RCPT command. It leaves
// out a source route (RFC 5321 appendix C), blanks around the address, and repeated angle
// brackets. An address with a domain needs no brackets, because some old clients omit them.
// SplitCommand returns false if there is no address, or if its brackets are not closed.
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

// indexUnquoted returns the position of the first c that is not in a quoted string, or -1.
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

// standardizeParameters corrects the parameters that only inform, or leaves them out. A
// mistake in them is no reason to refuse a message. AUTH is always left out, because it is
// not used (RFC 4954 §5).
func standardizeParameters(text string) (list []string) {
	for _, p := range strings.Fields(text) {
		name, value, _ := strings.Cut(p, "=")
		switch strings.ToUpper(name) {
		case "SIZE":
			p = clampSize(p, value)
		case "AUTH":
			p = ""
		case "ENVID":
			p = standardizeEnvelopeID(value)
		case "ORCPT":
			p = standardizeOriginal(value)
		}
		if p != "" {
			list = append(list, p)
		}
	}
	return list
}

// clampSize reduces a SIZE parameter to 32 bits, because go-smtp takes a larger one for a
// syntax error. The result is still above every limit.
func clampSize(parameter, value string) string {
	n, err := strconv.ParseUint(value, 10, 64)
	if errors.Is(err, strconv.ErrRange) || err == nil && n > math.MaxUint32 {
		return "SIZE=" + strconv.Itoa(math.MaxUint32)
	}
	return parameter
}

// standardizeEnvelopeID returns the parameter ENVID (RFC 3461 §4.4), or "" if the value is
// empty, too long or not printable.
func standardizeEnvelopeID(value string) string {
	id, _ := mail.DecodeXtext(value) // invalid xtext is corrected
	if id == "" || len(id) > mail.EnvelopeIDMax || !mail.IsPrintable(id) || !mail.IsASCII(id) {
		return ""
	}
	return "ENVID=" + mail.EncodeXtext(id)
}

// standardizeOriginal returns the parameter ORCPT (RFC 3461 §4.2, RFC 6533 §3), or "" if
// the value is empty, too long or not printable, or if its address type is unknown. Some
// clients omit the type, or send "+" and "=" as they are.
func standardizeOriginal(value string) string {
	kind, address, typed := strings.Cut(value, ";")
	if !typed {
		kind, address = "rfc822", value
	}

	isValid, encode := mail.IsASCII, mail.EncodeXtext
	switch strings.ToLower(kind) {
	case "rfc822":
		address, _ = mail.DecodeXtext(address) // invalid xtext is corrected
	case "utf-8":
		address = decodeUnicode(address)
		if strings.ContainsFunc(address, func(r rune) bool { return r != ' ' && unicode.IsSpace(r) }) {
			return "" // the SMTP library would end the parameter there
		}
		isValid = utf8.ValidString
		encode = strings.NewReplacer(`\`, `\x{5C}`, "+", `\x{2B}`, "=", `\x{3D}`, " ", `\x{20}`).Replace
	default:
		return ""
	}

	tooLong := len(kind)+len(";")+len(address) > mail.OriginalMax
	if address == "" || tooLong || !mail.IsPrintable(address) || !isValid(address) {
		return ""
	}
	return "ORCPT=" + kind + ";" + encode(address)
}

var unicodeCharacter = regexp.MustCompile(`\\x\{[0-9A-F]{2,6}\}`)

// decodeUnicode decodes utf-8-addr-xtext (RFC 6533 §3).
func decodeUnicode(s string) string {
	return unicodeCharacter.ReplaceAllStringFunc(s, func(code string) string {
		n, _ := strconv.ParseUint(code[len(`\x{`):len(code)-1], 16, 32) // the pattern allows only digits
		return string(rune(n))
	})
}
