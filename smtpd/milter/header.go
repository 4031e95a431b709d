package milter

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// header is the current message's header, including any changes made by earlier
// filters. Filters refer to its fields by position.
//
// It starts with an empty placeholder for our own Received field. This matches
// Postfix, which hides its Received field from filters but counts it when they
// insert a field. The real field is prepended on delivery, so it comes first
// even if a filter inserts a field before the placeholder.
type header []field

// field is a header field.
type field struct {
	name     string
	text     []byte // includes the name and CRLF; at most maxField+1 bytes if the client sent the field
	overflow span   // the rest of a longer field, kept in the spool rather than in memory
}

// Header size limits, in bytes. libmilter disconnects if a packet exceeds 64
// KiB, so like Postfix, we truncate fields longer than maxField. A message is
// rejected if its header needs more than maxHeader in memory. That includes
// fieldOverhead for each field, or a header of tiny fields could use twenty
// times as much.
const (
	maxField      = 60 << 10
	maxHeader     = 256 << 10
	fieldOverhead = 64
)

// newField creates a field from text, which must contain at least the name and colon.
func newField(text []byte) field {
	name, _, _ := bytes.Cut(text, []byte(":"))
	return field{name: string(bytes.TrimRight(name, " \t")), text: text}
}

// truncated returns the field's text as filters see it. A field longer than
// maxField is cut at the last line break before the limit. If that would leave
// half of maxField or less, it's cut mid-line instead.
func (f *field) truncated() []byte {
	if len(f.text) <= maxField {
		return f.text
	}
	text := f.text[:maxField]
	if end := bytes.LastIndex(text, []byte("\r\n")); end > len(text)/2 {
		text = text[:end]
	}
	return slices.Concat(bytes.TrimRight(text, " \t\r\n"), []byte("\r\n"))
}

// encode returns the cmdHeader payload for the field: its name and value, with
// LF line endings rather than CRLF. The space after the colon is only included
// if withLeadingSpace is set, which each filter chooses during negotiation.
func (f *field) encode(withLeadingSpace bool) []byte {
	_, value, _ := strings.Cut(string(f.truncated()), ":")
	value = strings.ReplaceAll(strings.TrimRight(value, "\r\n"), "\r\n", "\n")
	if !withLeadingSpace {
		value = strings.TrimPrefix(value, " ")
	}
	return encodeStrings(f.name, value)
}

// validName matches a field name of up to 255 printable ASCII characters other
// than space and colon. These are the names that mail.FieldScanner recognizes.
var validName = regexp.MustCompile(`^[!-9;-~]{1,255}$`)

// changeHeader applies a filter's request to add, insert or change a header
// field. The payload is a 4-byte index followed by the name and value, and the
// meaning of the index depends on the request:
//
//   - rspAddHeader has no index, and appends the field.
//   - rspInsertHeader gives the position in m.header to insert at.
//   - rspChangeHeader selects among the fields with that name, so index 2 with
//     the name "Received" is the second Received field.
//
// Changing a field to an empty value deletes it. Changing a field that doesn't
// exist appends it, as in Postfix and Sendmail. hasLeadingSpace says whether
// the filter's values include the space after the colon.
func (m *message) changeHeader(c change, hasLeadingSpace bool) error {
	data := c.data
	index := len(m.header)
	if c.code != rspAddHeader && len(data) >= 4 {
		// Capping the index doesn't change its meaning for either request,
		// since len(m.header) already refers to no existing field.
		index = int(min(binary.BigEndian.Uint32(data), uint32(len(m.header))))
		data = data[4:]
	}

	name, rest, hasValue := bytes.Cut(data, []byte{0})
	if !hasValue || !validName.Match(name) {
		return fmt.Errorf("invalid header field %.100q", name)
	}
	value := decodeString(rest)

	if c.code == rspChangeHeader {
		index = m.header.find(string(name), index)
		if index < len(m.header) {
			m.header = slices.Delete(m.header, index, index+1)
		}
		if value == "" {
			return nil
		}
	}

	if !hasLeadingSpace {
		value = " " + value
	}
	f := newField(foldLines(string(name) + ":" + value))
	m.header = slices.Insert(m.header, index, f)
	// CopyMessage needs to know about a signature, because it then has to store
	// oversized fields truncated, just as the signer saw them.
	m.isSigned = m.isSigned || strings.EqualFold(f.name, "DKIM-Signature") || strings.EqualFold(f.name, "ARC-Message-Signature")
	return nil
}

// find returns the index of the nth field with the given name, counting from 1,
// or len(h) if there isn't one.
func (h header) find(name string, n int) int {
	for i := range h {
		if strings.EqualFold(h[i].name, name) {
			n--
			if n <= 0 {
				return i
			}
		}
	}
	return len(h)
}

// foldLines formats text as a single header field by dropping blank lines and
// indenting continuation lines. This prevents header injection: a filter may
// copy sender-controlled text into a value, and that text must not be able to
// start another field or the body.
func foldLines(text string) (folded []byte) {
	for line := range strings.FieldsFuncSeq(text, func(c rune) bool { return c == '\r' || c == '\n' }) {
		if strings.Trim(line, " \t") == "" {
			continue
		}
		isIndented := line[0] == ' ' || line[0] == '\t'
		if len(folded) > 0 && !isIndented {
			folded = append(folded, '\t')
		}
		folded = append(folded, line+"\r\n"...)
	}
	return folded
}
