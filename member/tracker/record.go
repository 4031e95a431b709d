package tracker

import (
	"fmt"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/store/tracking"

	"github.com/fxamacker/cbor/v2"
)

// NewRecord returns the tracking record of a message. Records are kept much longer than messages, so a record has
// only the fields that describe what happened, and the terms by which a search finds it. It has nothing about
// the content, or about the members that store the content.
// subjects is the parameter tracking-subjects. If it is false, the subject is left out too.
func NewRecord(m *tables.Message, subjects bool) (tracking.Record, error) {
	reduced := *m
	reduced.Events = slices.Clone(m.Events)
	reduced.Recipients = slices.Clone(m.Recipients)
	reduced.Reduce()
	row, err := tables.Enc.Marshal(&reduced)
	if err != nil {
		return tracking.Record{}, fmt.Errorf("encode message %s: %w", m.ID, err)
	}
	kept, err := decodeRow(m.ID, row)
	if err != nil {
		return tracking.Record{}, err
	}
	return kept.record(subjects)
}

// keptRow is the part of a message row that a record keeps. Its field numbers are those of
// tables.Message, so tables.DecodeMessage reads a record. Recipients and events stay encoded, because
// each member records each message, and decoding and encoding them again would take a third longer.
type keptRow struct {
	id         mail.ID
	Content    mail.Content    `cbor:"2,keyasint"`
	Envelope   mail.Envelope   `cbor:"3,keyasint"`
	Trace      mail.Trace      `cbor:"4,keyasint"`
	Fields     mail.Fields     `cbor:"5,keyasint"`
	Accepted   mail.Time       `cbor:"6,keyasint,omitempty"`
	Primary    mail.MemberID   `cbor:"7,keyasint"`
	Status     tables.Status   `cbor:"9,keyasint,omitempty"`
	Finished   mail.Time       `cbor:"10,keyasint,omitempty"`
	Recipients cbor.RawMessage `cbor:"11,keyasint"`
	Events     cbor.RawMessage `cbor:"13,keyasint,omitempty"`
	Origin     mail.ID         `cbor:"14,keyasint,omitzero"`
	Parent     mail.ID         `cbor:"15,keyasint,omitzero"`
	Request    uint64          `cbor:"22,keyasint,omitempty"`
	Shard      tables.Shard    `cbor:"30,keyasint,omitempty"`
}

// decodeRow decodes the row of a message in the state, or the body of a record.
func decodeRow(id mail.ID, row []byte) (*keptRow, error) {
	kept := &keptRow{id: id}
	if err := tables.Dec.Unmarshal(row, kept); err != nil {
		return nil, fmt.Errorf("decode message %s: %w", id, err)
	}
	return kept, nil
}

// outcome is the part of a recipient that a search can ask for. Its field numbers are those of tables.Recipient.
type outcome struct {
	Address string                `cbor:"1,keyasint"`
	State   tables.RecipientState `cbor:"5,keyasint"`
}

// record returns the tracking record, after it has removed the details that are not kept.
func (k *keptRow) record(subjects bool) (tracking.Record, error) {
	if !subjects {
		k.Fields.Subject = ""
	}
	k.Content = mail.Content{Size: k.Content.Size}
	k.Trace.Client = mail.Client{}
	k.Fields.Date, k.Trace.Helo, k.Trace.By = "", "", ""
	var outcomes []outcome
	if err := tables.Dec.Unmarshal(k.Recipients, &outcomes); err != nil {
		return tracking.Record{}, fmt.Errorf("decode recipients of %s: %w", k.id, err)
	}
	body, err := tables.Enc.Marshal(k)
	if err != nil {
		return tracking.Record{}, fmt.Errorf("encode tracking record for %s: %w", k.id, err)
	}
	return tracking.Record{ID: k.id, Terms: termsOf(k, outcomes), Body: body}, nil
}

// A term is a key in the index of the records. It begins with one of these prefixes, which says what kind of value follows.
const (
	termSender    = "s:"
	termRecipient = "r:"
	termClient    = "c:"
	termUser      = "u:"
	termMessageID = "m:"
	termSubject   = "w:"
	termOutcome   = "o:"
	termOrigin    = "g:" // resubmissions: the ID of the original message
)

// termsOf returns the terms by which a search finds a message. Some may be repeated.
func termsOf(m *keptRow, outcomes []outcome) []string {
	terms := make([]string, 0, 16) // most messages have fewer
	terms = appendAddress(terms, termSender, m.Envelope.ReversePath)
	for _, address := range m.Envelope.Recipients {
		terms = appendRecipient(terms, address)
	}

	for i, r := range outcomes {
		// The outcomes have the addresses after aliases and groups were resolved. Those of the envelope are added already.
		if i >= len(m.Envelope.Recipients) || r.Address != m.Envelope.Recipients[i] {
			terms = appendRecipient(terms, r.Address)
		}
		terms = append(terms, termOutcome+r.State.String())
	}

	terms = append(terms, termClient+m.Trace.ClientAddress())
	if m.Trace.User != "" {
		terms = append(terms, termUser+strings.ToLower(m.Trace.User))
	}
	if m.Fields.MessageID != "" {
		terms = append(terms, termMessageID+m.Fields.MessageID)
	}
	if m.Request != 0 {
		terms = append(terms, termOrigin+m.Origin.String())
	}
	for _, word := range api.SubjectWords(m.Fields.Subject) {
		terms = append(terms, termSubject+word)
	}
	return terms
}

// appendAddress appends the terms for an address and its domain. The null reverse-path has the
// term of an empty address.
func appendAddress(terms []string, kind, address string) []string {
	address = strings.ToLower(address)
	terms = append(terms, kind+address)
	if at := strings.LastIndexByte(address, '@'); at >= 0 {
		terms = append(terms, kind+address[at:])
	}
	return terms
}

// appendRecipient also indexes a recipient under every address it could be a
// subaddress of. Delimiters can change after the record is written, so the
// search decides which of these count.
func appendRecipient(terms []string, address string) []string {
	at := strings.LastIndexByte(address, '@')
	for _, delimiter := range directory.ValidDelimiters {
		if i := strings.IndexRune(address, delimiter); 0 < i && i < at {
			terms = append(terms, termRecipient+strings.ToLower(address[:i]+address[at:]))
		}
	}
	return appendAddress(terms, termRecipient, address)
}
