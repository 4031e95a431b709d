package milter

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// editedHeader merges the header changes that several mail filters request for one message.
// The message is stored only once, as it was received. So every filter sees the original
// header, and the merged changes become an overlay: a list of edits that is applied whenever
// the message is read.
//
// Filters refer to a field by its number. Each filter counts the fields that it
// knows: those that were received, with its own changes, but without the fields that
// other filters have added. A *peer identifies a filter here.
type editedHeader struct {
	fields   []editedField
	received []receivedField
}

// notReceived is editedField.received for a field that a filter has added.
const notReceived = -1

// editedField is a received field, or one that a filter has added.
type editedField struct {
	received  int   // index in editedHeader.received, or notReceived
	addedBy   *peer // nil for a received field
	name      string
	text      string  // the new field with its line end; empty if the received one is unchanged
	removedBy []*peer // the field is removed if there is at least one
}

// clone returns a copy that can be changed. For a nil header it returns the header as
// it was received.
func (h *editedHeader) clone(received []receivedField) *editedHeader {
	c := &editedHeader{received: received}
	if h != nil {
		c.fields = append(c.fields, h.fields...)
		return c
	}
	for i, f := range received {
		c.fields = append(c.fields, editedField{received: i, name: f.name})
	}
	return c
}

// isKnownTo reports whether a filter includes the field when it counts.
func (f *editedField) isKnownTo(p *peer) bool {
	return !slices.Contains(f.removedBy, p) && (f.received != notReceived || f.addedBy == p)
}

// apply applies one change to the header. Its data is an index of four bytes (except when a
// field is appended), the name and the value. A change to an empty value removes the field.
func (h *editedHeader) apply(p *peer, c change) error {
	data := c.data
	index := 0
	if c.code != rspAddHeader {
		if len(data) < 4 {
			return fmt.Errorf("change %q of %d bytes: %w", c.code, len(data), errProtocol)
		}
		index = int(min(binary.BigEndian.Uint32(data), 1<<30)) // so that it fits every int
		data = data[4:]
	}
	name, value, ok := strings.Cut(string(data), "\x00")
	if !ok {
		return fmt.Errorf("change %q without a value: %w", c.code, errProtocol)
	}
	value = cutString([]byte(value))
	if c.code == rspChangeHeader && value == "" {
		h.remove(p, name, index)
		return nil
	}
	if !p.wantsLeadingSpace() {
		value = " " + value
	}
	text, err := mail.FormatField(name, value)
	if err != nil {
		return err
	}
	switch c.code {
	case rspChangeHeader:
		h.replace(p, name, index, text)
	case rspInsertHeader:
		h.insert(h.insertPosition(p, index), p, name, text)
	default:
		h.insert(len(h.fields), p, name, text)
	}
	return nil
}

// find returns the position of the field with the given name and number. A filter
// counts the fields of a name from 1. The result is -1 if there is no such field.
func (h *editedHeader) find(p *peer, name string, number int) int {
	for i := range h.fields {
		if f := &h.fields[i]; strings.EqualFold(f.name, name) && f.isKnownTo(p) {
			number--
			if number <= 0 {
				return i
			}
		}
	}
	return -1
}

// replace changes a field. If there is no such field it appends one, as Postfix and
// Sendmail do. A field that another filter has removed is restored.
func (h *editedHeader) replace(p *peer, name string, number int, text string) {
	i := h.find(p, name, number)
	if i < 0 {
		h.insert(len(h.fields), p, name, text)
		return
	}
	h.fields[i].text = text
	h.fields[i].removedBy = nil
}

func (h *editedHeader) remove(p *peer, name string, number int) {
	if i := h.find(p, name, number); i >= 0 {
		f := &h.fields[i]
		f.removedBy = append(slices.Clip(f.removedBy), p) // a clone of the header may share the slice
	}
}

// insertPosition returns the position for a new field. Index 0 is our own Received
// field, which is always the first and which filters do not get. So 0 and 1 both
// mean the first position after it.
func (h *editedHeader) insertPosition(p *peer, index int) int {
	if index <= 1 {
		return 0
	}
	for i := range h.fields {
		if h.fields[i].isKnownTo(p) {
			index--
			if index == 0 {
				return i
			}
		}
	}
	return len(h.fields)
}

func (h *editedHeader) insert(i int, p *peer, name, text string) {
	h.fields = slices.Insert(h.fields, i, editedField{received: notReceived, addedBy: p, name: name, text: text})
}

// isSigned reports whether a filter has added a signature of the header.
func (h *editedHeader) isSigned() bool {
	return slices.ContainsFunc(h.fields, func(f editedField) bool {
		return f.received == notReceived &&
			(strings.EqualFold(f.name, "DKIM-Signature") || strings.EqualFold(f.name, "ARC-Message-Signature"))
	})
}

// overlay returns all changes as an overlay of the received header, or nil if there
// are none. If the header is signed, fields that were too long for the filters are
// shortened in the message as well. Otherwise the signature would be invalid.
func (h *editedHeader) overlay() *mail.Overlay {
	o := &mail.Overlay{}
	signed := h.isSigned()
	var text strings.Builder // fields to insert at the next received field
	// add records the edit at the received field with the index at: insert text before the field, and
	// keep, shorten or drop the field. A field is replaced by dropping it and inserting its new text.
	// cut is the number of bytes that remain of a shortened field, and 0 for any other field.
	add := func(at int, drop bool) {
		cut := 0
		if signed && !drop && at < len(h.received) {
			cut = h.received[at].cut
		}
		if drop || cut > 0 || text.Len() > 0 {
			o.Edits = append(o.Edits, mail.Edit{At: at, Drop: drop, Cut: cut, Text: text.String()})
			o.Grown += int64(text.Len())
		}
		if cut > 0 {
			o.Grown -= int64(h.received[at].size - cut - len("\r\n"))
		}
		if drop {
			o.Grown -= int64(h.received[at].size)
		}
		text.Reset()
	}
	for i := range h.fields {
		f := &h.fields[i]
		removed := len(f.removedBy) > 0
		if !removed {
			text.WriteString(f.text)
		}
		if f.received != notReceived {
			add(f.received, removed || f.text != "")
		}
	}
	add(len(h.received), false) // the fields after the last received one
	if len(o.Edits) == 0 {
		return nil
	}
	return o
}
