package milter

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// header is the header of the current message, with the changes of the filters that have checked it
// so far. Each filter is shown this header, and refers to its fields by their numbers.
//
// The first element is empty, and stands for our own Received field, which is added at delivery.
// Postfix does not show its Received field to filters either, but counts it when they insert a field.
type header []field

// field is a header field.
type field struct {
	name     string
	text     []byte // with the name and the line end; longer than fieldMax if the field must be shortened for filters
	overflow span   // the part of a received field that text has no room for
}

// Limits of the header that filters get, in bytes. Longer fields are shortened, because
// libmilter closes the connection after a packet above 64 KiB. Postfix shortens them, too.
const (
	fieldMax  = 60 << 10
	headerMax = 256 << 10
)

// newField returns a field that begins with the given text, which includes the colon.
func newField(text []byte) field {
	name, _, _ := bytes.Cut(text, []byte(":"))
	return field{name: string(bytes.TrimRight(name, " \t")), text: text}
}

// shortened returns the field as filters get it. A long field loses the line that crosses fieldMax,
// or only a part of this line if the line is most of the field.
func (f *field) shortened() []byte {
	if len(f.text) <= fieldMax {
		return f.text
	}
	text := f.text[:fieldMax]
	if end := bytes.LastIndex(text, []byte("\r\n")); end > len(text)/2 {
		text = text[:end]
	}
	return slices.Concat(bytes.TrimRight(text, " \t\r\n"), []byte("\r\n"))
}

// encode returns the data of the command that sends the field. The protocol separates lines by LF, not CRLF.
func (f *field) encode(withLeadingSpace bool) []byte {
	_, value, _ := strings.Cut(string(f.shortened()), ":")
	value = strings.ReplaceAll(strings.TrimRight(value, "\r\n"), "\r\n", "\n")
	if !withLeadingSpace {
		value = strings.TrimPrefix(value, " ")
	}
	return encodeStrings(f.name, value)
}

// validName matches the field names that mail.FieldScanner recognizes.
var validName = regexp.MustCompile(`^[!-9;-~]{1,255}$`)

// changeHeader applies one change to the header. Its data is an index of four bytes (except when a
// field is appended), the name and the value. A change to an empty value removes the field. A change
// of a field that does not exist appends one, as in Postfix and Sendmail.
func (m *message) changeHeader(c change, hasLeadingSpace bool) error {
	data := c.data
	index := len(m.header)
	if c.code != rspAddHeader && len(data) >= 4 {
		index = int(min(binary.BigEndian.Uint32(data), uint32(len(m.header))))
		data = data[4:]
	}

	name, rest, hasValue := bytes.Cut(data, []byte{0})
	if !hasValue || !validName.Match(name) {
		return fmt.Errorf("invalid header field %.100q", name)
	}
	value := cutString(rest)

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
	m.isSigned = m.isSigned || strings.EqualFold(f.name, "DKIM-Signature") || strings.EqualFold(f.name, "ARC-Message-Signature")
	return nil
}

// find returns the position of the field with the given name and number, or the length of the header
// if there is no such field. A filter counts the fields of a name from 1.
func (h header) find(name string, number int) int {
	for i := range h {
		if strings.EqualFold(h[i].name, name) {
			number--
			if number <= 0 {
				return i
			}
		}
	}
	return len(h)
}

// foldLines returns text as exactly one field. A filter may quote the sender in a value, so no line of
// it may begin another field or the body. Therefore blank lines are dropped, and the others are indented.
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
