package mail

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"unicode"
)

// IsControl reports whether a character can control a terminal or change the direction of the
// text around it. Hosts that we do not trust must not write such characters to logs or
// terminals.
func IsControl(r rune) bool {
	if r <= unicode.MaxLatin1 { // saves a search for nearly every character of every log line
		return unicode.IsControl(r)
	}
	return unicode.Is(unicode.Bidi_Control, r)
}

// EscapingWriter makes text from other hosts safe for logs and terminals. It writes control characters as
// escapes such as \u009b, which are valid in JSON. Tabs and line ends stay. Each call of Write must
// contain whole characters.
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

// NewJSONEncoder returns an encoder whose output is safe for terminals. It does not escape the angle
// brackets of addresses.
func NewJSONEncoder(w io.Writer) *json.Encoder {
	e := json.NewEncoder(EscapingWriter{Writer: w})
	e.SetEscapeHTML(false)
	return e
}
