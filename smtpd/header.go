package smtpd

import (
	"bytes"
	"encoding/binary"
	"strings"

	"mailraft/internal/mail"
)

// fieldMax limits the value of a field, because mail.Fields are part of the Raft log entry.
const fieldMax = 998

// header reads the header of a message while the message arrives, because the server never
// has the whole message in memory. It buffers one field. It has three tasks:
//
//   - collect Message-ID, Date and Subject, so that the queue can be listed and searched
//     without reading the content;
//   - count the Received fields, to detect mail loops;
//   - find what must be corrected when the content is read (see overlay).
type header struct {
	fields   mail.Fields
	hops     int                    // Received fields
	isMember func(host string) bool // reports whether a host is a server of our cluster; may be nil
	ownHops  int                    // Received fields that these servers wrote
	has8Bit  bool                   // the header has bytes above 127

	scan    mail.FieldScanner
	omitted int64 // bytes of fields that are left out

	name string // name of the present field, in lower case; empty if there is none
	text []byte // value of the present field, unfolded and cut to fieldMax
}

// readPiece reads the next piece of the message. It ignores the body.
func (h *header) readPiece(p []byte) {
	for h.scan.InHeader() && len(p) > 0 {
		var kind mail.FieldPart
		var part []byte
		kind, part, p = h.scan.Next(p)
		h.addPart(kind, part)
	}
}

// finish is called at the end of the message, which may have no body.
func (h *header) finish() {
	h.addPart(h.scan.End())
	h.endField()
}

// addPart adds a part of the header, which may be an incomplete field.
func (h *header) addPart(kind mail.FieldPart, part []byte) {
	switch kind {
	case mail.PartNone:
		return
	case mail.PartOmitted:
		h.omitted += int64(len(part))
		return
	case mail.PartField:
		h.endField()
		name, value, _ := bytes.Cut(part, []byte(":"))
		h.name = strings.ToLower(string(bytes.TrimRight(name, " \t")))
		h.text = h.text[:0]
		part = value
	case mail.PartSeparator, mail.PartBody:
		h.endField()
		return
	}

	h.has8Bit = h.has8Bit || has8Bit(part)
	part = bytes.TrimRight(part, "\r\n")
	h.text = append(h.text, part[:min(len(part), fieldMax-len(h.text))]...)
}

// overlay returns the changes of the header that are applied whenever the content is read.
// The overlay leaves out omittedFields, and inserts an empty line between header and body if
// there is none. Without that line, the text would become part of the header as soon as a field
// is put on top. It also adds the given fields. The result is nil if nothing must be changed.
func (h *header) overlay(added string) *mail.Overlay {
	if !h.scan.Unseparated && h.omitted == 0 && added == "" {
		return nil
	}
	o := mail.Overlay{Omit: h.scan.Omit, Added: added, Grown: int64(len(added)) - h.omitted}
	if h.scan.Unseparated {
		o.Grown += int64(len("\r\n"))
	}
	return &o
}

// omittedFields returns the names of the header fields that are left out of a message.
//
//   - Return-Path is written by the server that makes the final delivery (RFC 5321 §4.4).
//   - StampField and ResubmitField are written by mailraft to identify a message. With them,
//     a sender could make a message pass for another one.
//   - Bcc, Resent-Bcc and Content-Length are removed only from mail that our own clients
//     submit. Many mail programs rely on the server to hide the blind
//     recipients. Mail from outside keeps these fields, because they may be signed.
func omittedFields(isSubmitted bool) []string {
	names := []string{"Return-Path", mail.StampField, mail.ResubmitField}
	if isSubmitted {
		names = append(names, "Bcc", "Resent-Bcc", "Content-Length")
	}
	return names
}

// endField records the value of the present field, which is complete.
func (h *header) endField() {
	keep := func(s *string) {
		if *s == "" { // if a field is repeated, the first one is used
			*s = mail.CleanText(string(h.text), fieldMax)
		}
	}

	switch h.name {
	case "received":
		h.hops++
		// Postfix and Dovecot on the host of a member write its name too, but no queue ID of ours.
		words := strings.Fields(string(h.text))
		_, notOurs := mail.ParseID(findClause(words, "id"))
		if notOurs == nil && h.isMember != nil && h.isMember(findClause(words, "by")) {
			h.ownHops++
		}
	case "message-id":
		keep(&h.fields.MessageID)
	case "date":
		keep(&h.fields.Date)
	case "subject":
		if h.fields.Subject == "" {
			h.fields.Subject = decodeSubject(string(h.text))
		}
	}

	h.name = ""
}

// findClause returns the word after a keyword of a Received field, or "" if there is none.
func findClause(words []string, keyword string) string {
	for i, w := range words[:max(len(words)-1, 0)] {
		if strings.EqualFold(w, keyword) {
			return strings.TrimRight(words[i+1], ";")
		}
	}
	return ""
}

// toASCII replaces other characters by "?". Replies must be ASCII unless the client uses
// SMTPUTF8 (RFC 6531 §3.7.4).
func toASCII(s string) string {
	return strings.Map(func(r rune) rune {
		if r >= 0x80 {
			return '?'
		}
		return r
	}, s)
}

// has8Bit reports whether p contains a byte above 127. It tests eight bytes at a time,
// because it runs over the content of every message.
func has8Bit(p []byte) bool {
	for len(p) >= 8 {
		if binary.LittleEndian.Uint64(p)&0x8080808080808080 != 0 {
			return true
		}
		p = p[8:]
	}
	return !mail.IsASCII(string(p))
}
