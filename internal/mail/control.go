package mail

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"strconv"
	"unicode"
)

// IsControl reports whether r is a control character or a bidirectional text
// control. Untrusted hosts could use these to manipulate a terminal or disguise
// text, so they must not reach logs or terminals unescaped.
func IsControl(r rune) bool {
	if r <= unicode.MaxLatin1 { // fast path: skip the table lookup for nearly all logged text
		return unicode.IsControl(r)
	}
	return unicode.Is(unicode.Bidi_Control, r)
}

// EscapingWriter makes untrusted text safe for logs and terminals. It replaces
// control characters, other than tab and newline, with JSON-compatible escapes
// such as \u009b. Callers must not split a UTF-8 sequence across calls to
// Write.
type EscapingWriter struct{ io.Writer }

// Write implements io.Writer.
func (w EscapingWriter) Write(p []byte) (int, error) {
	isUnsafe := func(r rune) bool { return r != '\n' && r != '\t' && IsControl(r) }
	if isPlainASCII(bytes.TrimSuffix(p, []byte("\n"))) || !bytes.ContainsFunc(p, isUnsafe) {
		return w.Writer.Write(p)
	}
	var b bytes.Buffer
	for _, r := range string(p) {
		if isUnsafe(r) {
			fmt.Fprintf(&b, `\u%04x`, r)
		} else {
			b.WriteRune(r)
		}
	}
	if _, err := w.Writer.Write(b.Bytes()); err != nil {
		return 0, err
	}
	return len(p), nil
}

var escapeSequence = regexp.MustCompile(`\\u[0-9a-f]{4}`)

// UnescapeControls reverses the escapes that an [EscapingWriter] has written.
func UnescapeControls(s string) string {
	return escapeSequence.ReplaceAllStringFunc(s, func(escape string) string {
		if r, _, _, _ := strconv.UnquoteChar(escape, 0); IsControl(r) {
			return string(r)
		}
		return escape
	})
}

// NewJSONEncoder returns an encoder whose output is safe to print to a
// terminal. HTML escaping is disabled to keep the angle brackets around
// addresses readable.
func NewJSONEncoder(w io.Writer) *json.Encoder {
	e := json.NewEncoder(EscapingWriter{Writer: w})
	e.SetEscapeHTML(false)
	return e
}
