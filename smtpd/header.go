package smtpd

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// maxFieldLength is how many bytes of a header field's value we keep. It's
// limited because the values we extract (mail.Fields) are stored in the Raft
// log.
const maxFieldLength = 998

// editableFields lists the fields that a headerEdit may remove, in lowercase.
var editableFields = slices.Concat(addressFields,
	[]string{"date", "message-id", "bcc", "resent-bcc", "dkim-signature", "arc-message-signature"})

// maxAddressText is how many bytes of the address fields with one name we keep,
// and may put in an overlay. It's enough for about a thousand addresses.
const maxAddressText = 32 << 10

// headerParser parses a message's header as it streams in. The server never
// holds a whole message in memory, so the parser only buffers one field at a
// time, apart from addressText. It:
//
//   - extracts Message-ID, Date and Subject, so the queue can be listed and
//     searched without reading message content
//   - counts Received fields to detect mail loops
//   - works out which header fields to add or remove. These changes are saved
//     as an overlay.
type headerParser struct {
	fields   mail.Fields
	hops     int                    // number of Received fields
	isMember func(host string) bool // reports whether host is a cluster member; may be nil
	ownHops  int                    // those added by cluster members, for Limits.MaxOwnHops
	passes   int                    // those added by any mailraft cluster
	// header8Bit is set if a field's value contains non-ASCII bytes. Fields
	// that will be removed don't count.
	header8Bit bool

	// scan splits the message into parts. Whoever creates the parser sets
	// scan.Omit to the result of omittedFields.
	scan         mail.FieldScanner
	omittedBytes int64 // total size in bytes of the fields that the overlay will remove

	from       string // value of the first non-empty From field, unfolded and truncated to maxFieldLength
	fromCount  int    // number of From fields
	hasReplyTo bool   // there's a non-empty Reply-To field
	// fieldBytes holds the total size of the fields with each of the names in
	// editableFields.
	fieldBytes map[string]int64
	// addressText holds the complete fields for each name in addressFields, as
	// long as their fieldBytes is within maxAddressText. If it's nil, none are kept.
	addressText map[string][][]byte

	name string // current field's name in lowercase, or ""
	text []byte // current field's value, unfolded and truncated to maxFieldLength
}

// feed parses the next chunk of the message. The body is ignored.
func (h *headerParser) feed(p []byte) {
	for h.scan.InHeader() && len(p) > 0 {
		var kind mail.FieldPart
		var part []byte
		kind, part, p = h.scan.Next(p)
		h.addPart(kind, part)
	}
}

// finish must be called at the end of the message. It completes the last field
// if the message has no body.
func (h *headerParser) finish() {
	h.addPart(h.scan.End())
	h.endField()
}

// addPart processes one part returned by the scanner. A field arrives as a
// PartField that starts with its name, followed by any number of PartMore parts
// with the rest of its value. PartNone means that the scanner needs more input.
func (h *headerParser) addPart(kind mail.FieldPart, part []byte) {
	raw := part
	switch kind {
	case mail.PartNone:
		return
	case mail.PartOmitted:
		h.omittedBytes += int64(len(part))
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

	if slices.Contains(editableFields, h.name) {
		h.recordEditable(kind, raw)
	}

	// part is now a piece of the current field's value.
	h.header8Bit = h.header8Bit || has8Bit(part)
	part = bytes.TrimRight(part, "\r\n")
	h.text = append(h.text, part[:min(len(part), maxFieldLength-len(h.text))]...)
}

// recordEditable adds a part of the current field to h.fieldBytes and h.addressText.
func (h *headerParser) recordEditable(kind mail.FieldPart, part []byte) {
	if h.fieldBytes == nil {
		h.fieldBytes = map[string]int64{}
	}
	h.fieldBytes[h.name] += int64(len(part))
	if h.addressText == nil || !slices.Contains(addressFields, h.name) {
		return
	}

	switch fields := h.addressText[h.name]; {
	case h.fieldBytes[h.name] > maxAddressText:
		delete(h.addressText, h.name)
	case kind == mail.PartField:
		h.addressText[h.name] = append(fields, bytes.Clone(part))
	default:
		fields[len(fields)-1] = append(fields[len(fields)-1], part...)
	}
}

// isSigned reports whether the message has a DKIM or ARC signature.
func (h *headerParser) isSigned() bool {
	return h.fieldSize("DKIM-Signature") > 0 || h.fieldSize("ARC-Message-Signature") > 0
}

// fieldSize returns the total size of the fields with the given name, which must
// be in editableFields.
func (h *headerParser) fieldSize(name string) int64 { return h.fieldBytes[strings.ToLower(name)] }

// overlay returns the header changes to apply whenever the stored message is
// read, or nil if none are needed. The overlay removes the fields in scan.Omit,
// and makes the changes in edit.
//
// Applying any overlay, even an empty one, also inserts the blank line between
// the header and body if it's missing (scan.Unseparated). Otherwise, prepending
// a field would turn the body text into part of the header.
func (h *headerParser) overlay(edit headerEdit) *mail.Overlay {
	o := mail.Overlay{Omit: slices.Clip(h.scan.Omit), Added: strings.Join(edit.added, "")}
	removedBytes := h.omittedBytes
	for _, name := range edit.removed {
		if size := h.fieldSize(name); size > 0 {
			o.Omit = append(o.Omit, name)
			removedBytes += size
		}
	}
	if !h.scan.Unseparated && removedBytes == 0 && o.Added == "" {
		return nil
	}

	o.SizeDelta = int64(len(o.Added)) - removedBytes
	if h.scan.Unseparated {
		o.SizeDelta += int64(len("\r\n"))
	}
	return &o
}

// omittedFields returns the names of the header fields to strip from a message:
//
//   - Return-Path is added on final delivery (RFC 5321 §4.4).
//   - StampField and ResubmitField (X-Mailraft-Id and X-Mailraft-Resubmit) are
//     added on delivery, so that mailraft can recognize the message in a
//     mailbox later. A sender could forge them to pass one message off as
//     another.
//   - Bcc, Resent-Bcc and Content-Length are only stripped if isSubmitted is
//     set, meaning that the mail comes from our own clients, many of which rely
//     on the server to hide Bcc recipients. In other mail they may be covered
//     by a signature, so editHeader decides once it has seen the whole header.
func omittedFields(isSubmitted bool) []string {
	names := []string{"Return-Path", mail.StampField, mail.ResubmitField}
	if isSubmitted {
		names = append(names, "Bcc", "Resent-Bcc", "Content-Length")
	}
	return names
}

// endField processes the current field once it's complete.
func (h *headerParser) endField() {
	keep := func(s *string) {
		if *s == "" { // the first occurrence wins
			*s = mail.CleanText(string(h.text), maxFieldLength)
		}
	}

	switch h.name {
	case "received":
		h.hops++
		// Count the field as our own if it looks like "... by <member> ... id
		// <mailraft queue ID>". The hostname alone isn't enough, because
		// Postfix and Dovecot on a member's host use it too.
		words := strings.Fields(string(h.text))
		_, idErr := mail.ParseID(receivedClause(words, "id"))
		if idErr == nil {
			h.passes++
		}
		if idErr == nil && h.isMember != nil && h.isMember(receivedClause(words, "by")) {
			h.ownHops++
		}
	case "message-id":
		keep(&h.fields.MessageID)
	case "date":
		keep(&h.fields.Date)
	case "from":
		h.fromCount++
		if strings.TrimSpace(h.from) == "" {
			h.from = string(h.text)
		}
	case "reply-to":
		h.hasReplyTo = h.hasReplyTo || len(bytes.TrimSpace(h.text)) > 0
	case "subject":
		if h.fields.Subject == "" {
			h.fields.Subject = decodeSubject(string(h.text))
		}
	}

	h.name = ""
}

// receivedClause returns the word that follows keyword in a Received field, or
// "" if there is none.
func receivedClause(words []string, keyword string) string {
	for i, w := range words[:max(len(words)-1, 0)] {
		if strings.EqualFold(w, keyword) {
			return strings.TrimRight(words[i+1], ";")
		}
	}
	return ""
}

// toASCII replaces non-ASCII characters with "?". Replies must be ASCII unless
// the client uses SMTPUTF8 (RFC 6531 §3.7.4).
func toASCII(s string) string {
	return strings.Map(func(r rune) rune {
		if r >= 0x80 {
			return '?'
		}
		return r
	}, s)
}

// has8Bit reports whether p contains a non-ASCII byte. It checks eight bytes at
// a time because it runs over the content of every message.
func has8Bit(p []byte) bool {
	for len(p) >= 8 {
		if binary.LittleEndian.Uint64(p)&0x8080808080808080 != 0 {
			return true
		}
		p = p[8:]
	}
	return !mail.IsASCII(string(p))
}
