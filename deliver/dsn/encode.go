package dsn

import (
	"bytes"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// A DSN quotes untrusted text, including addresses, server replies and the
// original message. These functions sanitize that text so that it can't inject
// header fields or produce a malformed message that servers would reject.

// maxLine is the maximum line length in bytes, including CRLF (RFC 5322 §2.1.1).
const maxLine = 1000

// toOneLine replaces control characters, invalid UTF-8 and Unicode line breaks
// (such as U+0085 and U+2028) with '?'.
func toOneLine(s string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) || r == 0x2028 || r == 0x2029 || r == utf8.RuneError {
			return '?'
		}
		return r
	}, s)
}

// toASCII replaces everything but printable ASCII with '?'.
func toASCII(s string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || r >= 0x7f {
			return '?'
		}
		return r
	}, s)
}

// EscapeAddress encodes an internationalized address as utf-8-addr-xtext, or as
// utf-8-addr-unitext if keepUTF8 is set (RFC 6533 §3). For example, "é" becomes
// \x{E9} in the former and is left alone in the latter.
func EscapeAddress(s string, keepUTF8 bool) string {
	var b strings.Builder
	for _, r := range toOneLine(s) {
		if r <= ' ' || r >= 0x7f && !keepUTF8 || strings.ContainsRune(`+=\`, r) {
			fmt.Fprintf(&b, `\x{%02X}`, r)
		} else {
			b.WriteRune(r)
		}
	}
	return b.String()
}

// foldValue folds a long header field value at spaces (RFC 5322 §2.2.3).
func foldValue(s string) string {
	const nameWidth, lineWidth = 30, 76 // nameWidth allows for the field name on the first line
	var b strings.Builder
	width := nameWidth
	for i, word := range strings.Split(s, " ") {
		if i > 0 {
			if width+len(word) > lineWidth {
				b.WriteString("\r\n")
				width = 0
			}
			b.WriteByte(' ')
		}
		b.WriteString(word)
		width += len(word) + 1
	}
	return b.String()
}

// truncateLines truncates each line to maxLine. An xtext-encoded address can
// exceed that limit.
func truncateLines(text string) []byte {
	var b []byte
	for l := range strings.Lines(text) {
		if len(l) > maxLine {
			l = strings.ToValidUTF8(l[:maxLine-2], "") + "\r\n"
		}
		b = append(b, l...)
	}
	return b
}

// is7Bit reports whether b can be sent without a transfer encoding, that is,
// whether it's ASCII with no NULs or overlong lines.
func is7Bit(b []byte) bool {
	for l := range bytes.Lines(b) {
		if len(l) > maxLine || bytes.ContainsFunc(l, func(r rune) bool { return r >= 0x80 || r == 0 }) {
			return false
		}
	}
	return true
}

// isReturnable reports whether message b can be embedded in a DSN, where it
// can't be encoded. It must not contain overlong lines or NULs, and every line
// must end in CRLF.
func isReturnable(b []byte) bool {
	for l := range bytes.Lines(b) {
		hasOnlyFinalCRLF := bytes.HasSuffix(l, []byte("\r\n")) && bytes.IndexByte(l, '\r') == len(l)-2
		if len(l) > maxLine || !hasOnlyFinalCRLF || bytes.IndexByte(l, 0) >= 0 {
			return false
		}
	}
	return true
}

// isValidReference reports whether the Message-ID id is safe to copy into
// References and In-Reply-To.
func isValidReference(id string) bool {
	isBracketed := len(id) > 2 && id[0] == '<' && id[len(id)-1] == '>'
	isOneWord := toASCII(id) == id && !strings.Contains(id, " ")
	return isBracketed && isOneWord && len(id) < 250
}
