package mail

import (
	"fmt"
	"strings"
	"unicode"
)

// This file validates and sanitizes untrusted text before it's used in an SMTP
// command or shown to an administrator. It also implements xtext, the encoding
// for SMTP parameter values.

// IsASCII reports whether s contains only ASCII characters.
func IsASCII(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r > unicode.MaxASCII })
}

// IsPrintable reports whether s is free of ASCII control characters, which
// aren't allowed in SMTP commands. Non-ASCII characters are accepted.
func IsPrintable(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r == 0x7f })
}

// isPlainASCII reports whether text contains only printable ASCII characters.
func isPlainASCII[T string | []byte](text T) bool {
	for i := range len(text) {
		if text[i] < ' ' || text[i] > '~' {
			return false
		}
	}
	return true
}

// CleanText reduces untrusted text to a single line of valid UTF-8, at most
// size bytes long, so that it can't forge log lines or control a terminal. Runs
// of spaces and control characters become one space. Call it at the point where
// the text enters the program, such as when reading a reply, another host's
// report or a file.
func CleanText(s string, size int) string {
	isOneLine := isPlainASCII(s) && !strings.Contains(s, "  ") && strings.TrimSpace(s) == s
	if isOneLine && len(s) <= size { // fast path: we clean a dozen strings per message, and few need changing
		return s
	}
	isSeparator := func(r rune) bool { return r == ' ' || r == '\u2028' || r == '\u2029' || IsControl(r) }
	s = strings.Join(strings.FieldsFunc(strings.ToValidUTF8(s, "?"), isSeparator), " ")
	if len(s) > size {
		s = strings.ToValidUTF8(s[:size], "") // drop any partial character at the end
	}
	return s
}

// Truncate shortens s to at most limit runes, ending in an ellipsis if anything
// was removed. limit must be positive.
func Truncate(s string, limit int) string {
	if r := []rune(s); len(r) > limit {
		return string(r[:limit-1]) + "…"
	}
	return s
}

const hexDigits = "0123456789ABCDEF"

// isXchar reports whether c can appear unescaped in xtext.
func isXchar(c byte) bool { return c > ' ' && c < 0x7f && c != '+' && c != '=' }

// EncodeXtext encodes s as xtext (RFC 3461 §4). It replaces "+", "=", space and
// any byte that isn't printable ASCII with "+" and two hexadecimal digits.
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

// DecodeXtext decodes xtext (RFC 3461 §4). Characters that should have been
// escaped, such as a "+" that isn't followed by two uppercase hexadecimal
// digits, are passed through unchanged and cause valid to be false.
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

// IsSafeName reports whether s contains only ASCII letters, digits, ".", "-"
// and "_". Such a name can't inject extra lines into a listing, or impersonate
// another name using lookalike characters from another script.
func IsSafeName(s string) bool {
	return strings.Trim(s, "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789.-_") == ""
}
