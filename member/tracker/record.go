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

// NewRecord returns the tracking record for m, without modifying m. Records are
// kept much longer than messages, so they contain only the message's history
// and its search terms, with no reference to the content or the members that
// store it. The subject is omitted unless subjects (the tracking-subjects
// parameter) is true.
func NewRecord(m *tables.Message, subjects bool) (tracking.Record, error) {
	// Convert m to a recordBody by encoding it as the replicated state would,
	// and decoding only the fields we keep. That includes calling Compact,
	// which clears redundant values that tables.DecodeMessage later restores.
	// It modifies the message in place, so work on a copy.
	reduced := *m
	reduced.Events = slices.Clone(m.Events)
	reduced.Recipients = slices.Clone(m.Recipients)
	reduced.Compact()
	row, err := tables.Enc.Marshal(&reduced)
	if err != nil {
		return tracking.Record{}, fmt.Errorf("encode message %s: %w", m.ID, err)
	}
	body, err := decodeRow(m.ID, row)
	if err != nil {
		return tracking.Record{}, err
	}
	return body.toRecord(subjects)
}

// recordBody is the subset of a message row that's stored in a record. It uses
// the same field numbers as tables.Message, so tables.DecodeMessage can read
// it. Recipients and events are passed through as raw CBOR, because this runs
// for every message and re-encoding them would take a third longer.
type recordBody struct {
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
	Pieces     []mail.ID       `cbor:"58,keyasint,omitempty"`
}

// decodeRow decodes either a message row from the replicated state or a stored
// record's body.
func decodeRow(id mail.ID, row []byte) (*recordBody, error) {
	body := &recordBody{id: id}
	if err := tables.Dec.Unmarshal(row, body); err != nil {
		return nil, fmt.Errorf("decode message %s: %w", id, err)
	}
	return body, nil
}

// recipientOutcome holds the recipient fields that are indexed. It uses the
// same field numbers as tables.Recipient.
type recipientOutcome struct {
	Address  string                `cbor:"1,keyasint"`
	Original string                `cbor:"2,keyasint"`
	State    tables.RecipientState `cbor:"5,keyasint"`
	Done     mail.Time             `cbor:"8,keyasint"`
}

// toRecord clears the fields of k that we don't retain, and encodes the rest as
// a tracking record. The subject is only retained if subjects is true.
func (k *recordBody) toRecord(subjects bool) (tracking.Record, error) {
	if !subjects {
		k.Fields.Subject = ""
	}
	k.Content = mail.Content{Size: k.Content.Size}
	// Client is only used for resource accounting. The client's IP address is a
	// separate field, which we keep.
	k.Trace.Client = mail.Client{}
	k.Fields.Date, k.Trace.Helo, k.Trace.By = "", "", ""
	var outcomes []recipientOutcome
	if err := tables.Dec.Unmarshal(k.Recipients, &outcomes); err != nil {
		return tracking.Record{}, fmt.Errorf("decode recipients of %s: %w", k.id, err)
	}
	body, err := tables.Enc.Marshal(k)
	if err != nil {
		return tracking.Record{}, fmt.Errorf("encode tracking record for %s: %w", k.id, err)
	}
	return tracking.Record{ID: k.id, Terms: termsOf(k, outcomes), Body: body}, nil
}

// Terms are the keys of the search index. Each consists of one of these
// prefixes followed by a value, such as "s:anna@example.org" for a sender or
// "o:delivered" for an outcome. A subject has one term per word.
const (
	termSender      = "s:"
	termRecipient   = "r:"
	termClient      = "c:"
	termUser        = "u:"
	termApplication = "a:"
	termMessageID   = "m:"
	termSubject     = "w:"
	termOutcome     = "o:"
	termFailure     = "f:" // the hour in which a recipient failed
	termOrigin      = "g:" // for a resubmission or piece, the original's ID
)

// termAnyOutcome marks a record whose outcome terms may be out of date, because
// it isn't always updated when only some of its recipients finish.
const termAnyOutcome = termOutcome + "*"

// failureTerm returns the term for a failure at the given time.
func failureTerm(at mail.Time) string { return fmt.Sprint(termFailure, int64(hourOf(at))) }

// termsOf returns a message's index terms, possibly with duplicates.
func termsOf(m *recordBody, outcomes []recipientOutcome) []string {
	terms := make([]string, 0, 16)
	terms = appendAddress(terms, termSender, m.Envelope.ReversePath)
	if m.Envelope.RewrittenFrom != "" {
		terms = appendAddress(terms, termSender, m.Envelope.RewrittenFrom)
	}
	for _, address := range m.Envelope.Recipients {
		terms = appendRecipient(terms, address)
	}

	for i, r := range outcomes {
		// These are the addresses after alias and group expansion. Skip any
		// that we already added from the envelope.
		if i >= len(m.Envelope.Recipients) || r.Address != m.Envelope.Recipients[i] {
			terms = appendRecipient(terms, r.Address)
		}
		if r.Original != "" && !m.Parent.IsZero() { // a piece has no envelope
			terms = appendRecipient(terms, r.Original)
		}
		terms = append(terms, termOutcome+r.State.String())
		if isFailure(api.State(r.State.String())) {
			terms = append(terms, failureTerm(r.Done))
		}
		if r.State == tables.Pending && len(outcomes) > 1 {
			terms = append(terms, termAnyOutcome)
		}
	}

	terms = append(terms, termClient+m.Trace.ClientAddress())
	if m.Trace.User != "" {
		terms = append(terms, termUser+strings.ToLower(m.Trace.User))
	}
	if m.Trace.Application != "" {
		terms = append(terms, termApplication+m.Trace.Application)
	}
	if m.Fields.MessageID != "" {
		terms = append(terms, termMessageID+m.Fields.MessageID)
	}
	// Request is nonzero if a resubmit request created the message. DSNs also
	// have an Origin, but it isn't indexed.
	if m.Request != 0 {
		terms = append(terms, termOrigin+m.Origin.String())
	} else if !m.Parent.IsZero() {
		terms = append(terms, termOrigin+m.Parent.String())
	}
	for _, word := range api.SubjectWords(api.Fold(m.Fields.Subject)) {
		terms = append(terms, termSubject+word)
	}
	return terms
}

// appendAddress appends terms for an address and for its "@domain" part, using
// kind as the prefix. The null reverse-path is indexed as an empty address.
func appendAddress(terms []string, kind, address string) []string {
	address = strings.ToLower(address)
	terms = append(terms, kind+address)
	if at := strings.LastIndexByte(address, '@'); at >= 0 {
		terms = append(terms, kind+address[at:])
	}
	return terms
}

// appendRecipient is like appendAddress, but also indexes every base address
// that the recipient could be a subaddress of. For example, a.b+c@example.org
// is also indexed as a.b@example.org and a@example.org. The configured
// delimiters can change after the record is written, so it's up to the search
// to decide which ones apply.
func appendRecipient(terms []string, address string) []string {
	at := strings.LastIndexByte(address, '@')
	for _, delimiter := range directory.ValidDelimiters {
		if i := strings.IndexRune(address, delimiter); 0 < i && i < at {
			terms = append(terms, termRecipient+strings.ToLower(address[:i]+address[at:]))
		}
	}
	return appendAddress(terms, termRecipient, address)
}
