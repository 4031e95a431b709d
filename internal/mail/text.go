package mail

import (
	"fmt"
	"strings"
	"unicode"
)

// This file checks and cleans texts from other hosts, before they go into SMTP commands or to an
// administrator. It also has xtext, the encoding for values of SMTP parameters.

// IsASCII reports whether s has only ASCII characters.
func IsASCII(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r > unicode.MaxASCII })
}

// IsPrintable reports whether s has none of the control characters of ASCII, which SMTP commands must
// not contain.
func IsPrintable(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r == 0x7f })
}

// isPlainASCII reports whether text has only printable ASCII characters.
func isPlainASCII[T string | []byte](text T) bool {
	for i := range len(text) {
		if text[i] < ' ' || text[i] > '~' {
			return false
		}
	}
	return true
}

// CleanText turns a foreign text into one line of valid UTF-8 with at most size bytes, which can neither forge other
// lines nor control a terminal. Call it where the text enters: a reply, a report of another host, or a file.
func CleanText(s string, size int) string {
	isOneLine := isPlainASCII(s) && !strings.Contains(s, "  ") && strings.TrimSpace(s) == s
	if isOneLine && len(s) <= size { // so are nearly all texts, and each message has a dozen
		return s
	}
	isSeparator := func(r rune) bool { return r == ' ' || r == '\u2028' || r == '\u2029' || IsControl(r) }
	s = strings.Join(strings.FieldsFunc(strings.ToValidUTF8(s, "?"), isSeparator), " ")
	if len(s) > size {
		s = strings.ToValidUTF8(s[:size], "") // removes an incomplete character
	}
	return s
}

// ShellCommand returns a command that an administrator can paste into a shell. start is a fixed text, such as
// "mailraft queue resume". Each of words stays one argument, even if a stranger has chosen it.
func ShellCommand(start string, words ...string) string {
	const plain = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789@%+=:,./_-"
	command := []string{start}
	for _, word := range words {
		if word == "" || strings.Trim(word, plain) != "" {
			word = "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
		}
		command = append(command, word)
	}
	return strings.Join(command, " ")
}

// Truncate shortens s to at most limit characters. A shortened text ends with an ellipsis.
func Truncate(s string, limit int) string {
	if r := []rune(s); len(r) > limit {
		return string(r[:limit-1]) + "…"
	}
	return s
}

const hexDigits = "0123456789ABCDEF"

// Prefix returns text after the words before, or "" if there is no text. It adds an optional part to a sentence.
func Prefix(before, text string) string {
	if text == "" {
		return ""
	}
	return before + text
}

// isXchar reports whether xtext contains c without encoding it.
func isXchar(c byte) bool { return c > ' ' && c < 0x7f && c != '+' && c != '=' }

// EncodeXtext encodes s as xtext (RFC 3461 §4): it replaces "+", "=", spaces and all
// characters that are not printable ASCII by "+" and two hexadecimal digits.
func EncodeXtext(s string) string {
	var b strings.Builder
	for _, c := range []byte(s) {
		if isXchar(c) {
			b.WriteByte(c)
		} else {
			fmt.Fprintf(&b, "+%02X", c)
		}
	}
	return b.String()
}

// DecodeXtext decodes xtext (RFC 3461 §4). If s has characters that should have been encoded, such as
// a "+" without two hexadecimal digits, they stay in the text, and valid is false.
func DecodeXtext(s string) (text string, valid bool) {
	var b strings.Builder
	valid = true
	for i := 0; i < len(s); i++ {
		if s[i] == '+' && i+2 < len(s) {
			high, low := strings.IndexByte(hexDigits, s[i+1]), strings.IndexByte(hexDigits, s[i+2])
			if high >= 0 && low >= 0 {
				b.WriteByte(byte(high<<4 | low))
				i += 2
				continue
			}
		}
		valid = valid && isXchar(s[i])
		b.WriteByte(s[i])
	}
	return b.String(), valid
}

// IsSafeName reports whether a text has only ASCII letters, digits, ".", "-" and "_". Such a name cannot forge a line
// of a list, or imitate another name with the letters of another script.
func IsSafeName(s string) bool {
	return strings.Trim(s, "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789.-_") == ""
}
