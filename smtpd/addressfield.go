package smtpd

import (
	"regexp"
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// This file finds the addresses in header fields (RFC 5322 §3.4). net/mail can't
// do that alone, because it rejects unqualified addresses and many malformed
// fields that mail clients display, and doesn't say where an address is.

// addressFields lists the fields that hold addresses, in lowercase. Bcc and
// Resent-Bcc are left out because submitted mail loses them.
var addressFields = []string{
	"resent-from", "resent-sender", "resent-reply-to", "resent-to", "resent-cc",
	"from", "sender", "reply-to", "to", "cc",
	"apparently-to", "disposition-notification-to", "errors-to", "mail-followup-to", "mail-reply-to", "return-receipt-to",
}

// localChar matches a character of an unquoted local part.
const localChar = `[^\s<>()\[\],;:@"\\]`

var (
	listItem = regexp.MustCompile(`[^,;]+`)
	// unqualifiedItem matches a list item that ends in a lone word, which follows
	// the name of the field or a group, or is in angle brackets.
	unqualifiedItem = regexp.MustCompile(`^(?:[^@]*[:<])?\s*(` + localChar + `+)\s*>?\s*$`)

	addressLike      = regexp.MustCompile(`(` + localChar + `*)@([\pL\pM\pN._-]+)`)
	plainDomain      = regexp.MustCompile(`^[\w.-]+$`)
	spaceInAddress   = regexp.MustCompile(`\s*([@.])\s*`)
	quotesAndEscapes = strings.NewReplacer(`"`, "", `\`, "")
)

// qualifyAddresses inserts "@domain" after each unqualified address in field, a
// complete header field with the given lowercase name. It changes nothing else.
func qualifyAddresses(name, field, domain string) string {
	masked, isBalanced := maskText(field)
	if !isBalanced {
		return field
	}
	// These fields almost never have more than one address, so in
	// "Doe, John <j@example.org>" we take Doe to be a part of the name.
	isSingle := slices.Contains([]string{"from", "sender", "reply-to"}, strings.TrimPrefix(name, "resent-"))
	needsBrackets := isSingle && strings.Contains(masked, "<")

	var out strings.Builder
	copied := 0
	for _, bounds := range listItem.FindAllStringIndex(masked, -1) {
		item := masked[bounds[0]:bounds[1]]
		match := unqualifiedItem.FindStringSubmatchIndex(item)
		if match == nil || needsBrackets && !strings.Contains(item, "<") {
			continue
		}

		start, end := bounds[0]+match[2], bounds[0]+match[3]
		if word := field[start:end]; !strings.Contains(word, "@") && !strings.Contains(word, "=?") {
			out.WriteString(field[copied:end] + "@" + domain)
			copied = end
		}
	}
	return out.String() + field[copied:]
}

// maskText returns a string as long as text, with spaces in place of comments
// and underscores in place of quoted strings. isBalanced is false if text ends
// inside either.
func maskText(text string) (masked string, isBalanced bool) {
	out := []byte(text)
	depth, isQuoted, isEscaped := 0, false, false
	for i, c := range out {
		switch {
		case depth > 0 || c == '(' && !isQuoted:
			out[i] = ' '
		case isQuoted || c == '"':
			out[i] = '_'
		default:
			continue
		}

		switch {
		case isEscaped:
			isEscaped = false
		case c == '\\':
			isEscaped = true
		case c == '"' && depth == 0:
			isQuoted = !isQuoted
		case c == '(' && !isQuoted:
			depth++
		case c == ')' && !isQuoted:
			depth--
		}
	}
	return string(out), depth == 0 && !isQuoted
}

// findAddresses returns the addresses in a field's value. Mail clients disagree
// on what a malformed value means, so for one of those it returns everything that
// resembles an address, even in a name, a comment or an encoded word.
func findAddresses(value string) []mail.Address {
	value = strings.ReplaceAll(value, "\r\n", "")
	list, isUnambiguous := parseAddressList(value)
	if isUnambiguous {
		return list
	}

	decoded, _ := addressParser.WordDecoder.DecodeHeader(value) // empty on error
	for _, text := range []string{value, decoded} {
		// The obsolete syntax allows comments and spaces within an address (RFC 5322 §4.4).
		compact := spaceInAddress.ReplaceAllString(withoutComments(text), "$1")
		for _, match := range addressLike.FindAllStringSubmatch(quotesAndEscapes.Replace(text+" "+compact), -1) {
			list = append(list, mail.Address{Local: strings.Trim(match[1], "'"), Domain: strings.TrimRight(match[2], ".")})
		}
	}
	return list
}

// parseAddressList parses a field's unfolded value, including any groups.
// isUnambiguous is false if it's malformed, or a mail client might decode an
// address or trim its domain.
func parseAddressList(value string) (list []mail.Address, isUnambiguous bool) {
	parsed, _ := addressParser.ParseList(value) // empty on error
	isUnambiguous = len(parsed) > 0
	for _, p := range parsed {
		at := strings.LastIndexByte(p.Address, '@')
		a := mail.Address{Local: p.Address[:at], Domain: p.Address[at+1:]}
		list = append(list, a)
		isUnambiguous = isUnambiguous && plainDomain.MatchString(a.Domain) && !strings.Contains(a.Local, "=?")
	}
	return list, isUnambiguous
}

// withoutComments returns text with spaces in place of its comments.
func withoutComments(text string) string {
	masked, _ := maskText(text)
	out := []byte(text)
	for i := range out {
		if masked[i] == ' ' {
			out[i] = ' '
		}
	}
	return string(out)
}
