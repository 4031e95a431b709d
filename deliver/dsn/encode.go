package dsn

import (
	"bytes"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// A notice to a sender quotes text from strangers: addresses, replies of servers, the original
// message. The functions here make such text safe, so that it cannot add header fields to the notice
// or make it an invalid message that servers refuse.

// lineMax is the length of the longest line in a message, with CRLF (RFC 5322 §2.1.1).
const lineMax = 1000

// toOneLine replaces control characters and everything that a reader may take for the end of a
// line, such as U+0085 and U+2028.
func toOneLine(s string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) || r == 0x2028 || r == 0x2029 || r == utf8.RuneError {
			return '?'
		}
		return r
	}, s)
}

// toASCII replaces everything except printable ASCII characters.
func toASCII(s string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || r >= 0x7f {
			return '?'
		}
		return r
	}, s)
}

// EscapeAddress encodes an international address as utf-8-addr-xtext, or with keepUTF8 as utf-8-addr-unitext
// (RFC 6533 §3).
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

// foldValue breaks the value of a long field at spaces (RFC 5322 §2.2.3).
func foldValue(s string) string {
	const nameWidth, lineWidth = 30, 76 // the first line begins with the name of the field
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

// cutLines shortens lines that are too long, as an address in xtext can be.
func cutLines(text string) []byte {
	var b []byte
	for l := range strings.Lines(text) {
		if len(l) > lineMax {
			l = strings.ToValidUTF8(l[:lineMax-2], "") + "\r\n"
		}
		b = append(b, l...)
	}
	return b
}

// isPlain reports whether a text needs no encoding.
func isPlain(b []byte) bool {
	for l := range bytes.Lines(b) {
		if len(l) > lineMax || bytes.ContainsFunc(l, func(r rune) bool { return r >= 0x80 || r == 0 }) {
			return false
		}
	}
	return true
}

// isReturnable reports whether a message can be part of a notice, where it must not be encoded:
// no line is too long, all end in CRLF, and there is no NUL.
func isReturnable(b []byte) bool {
	for l := range bytes.Lines(b) {
		hasOnlyFinalCRLF := bytes.HasSuffix(l, []byte("\r\n")) && bytes.IndexByte(l, '\r') == len(l)-2
		if len(l) > lineMax || !hasOnlyFinalCRLF || bytes.IndexByte(l, 0) >= 0 {
			return false
		}
	}
	return true
}

// isValidReference reports whether a Message-ID can be used in our header.
func isValidReference(id string) bool {
	isBracketed := len(id) > 2 && id[0] == '<' && id[len(id)-1] == '>'
	isOneWord := toASCII(id) == id && !strings.Contains(id, " ")
	return isBracketed && isOneWord && len(id) < 250
}
