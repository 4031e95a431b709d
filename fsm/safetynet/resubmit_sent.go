package safetynet

import (
	"bytes"
	"cmp"
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// A resubmit request sends delivered mail again. This file keeps it from causing duplicates. The rules are:
//
//  1. A request sends a message to each recipient only once.
//  2. It skips a recipient to whom another request is sending the message right now, unless the operator has asked
//     for the mail in any case (Request.Again). The request of a helpdesk (Request.OwnMail) always skips such a
//     recipient, because an administrator may have suspended the other message.
//  3. A finished delivery of another request is no reason to skip, because the mailbox may have lost the message since.
//
// There is no separate record of this. The messages that requests have created (resubmissions) are the record, and
// each names the original message as its origin. A dry run creates no messages, and has decider.planned instead.

// sentBefore lists the recipients that must be skipped, because of an earlier
// resubmission of the message.
type sentBefore struct {
	exists     bool                 // the message has resubmissions
	recipients map[string]sendState // by directory.AddressKey
	// envelope lists the original envelope recipients for which this request has sent the message already. It is
	// only used if requests look these up in the directory again, instead of repeating the old deliveries.
	envelope []string
}

// sendState says how far a resubmission to a recipient is. Zero means that there is
// none.
type sendState uint8

const (
	sentPending sendState = 1 // by another request, which has no outcome yet and may still fail
	sentDone    sendState = 2 // by this request, whatever the outcome is or will be
)

// add notes a recipient. Of several resubmissions to it, the most certain counts.
func (s *sentBefore) add(address string, state sendState) {
	k := directory.AddressKey(address)
	s.recipients[k] = max(s.recipients[k], state)
}

// hasEnvelopeOf reports whether this request has sent the message for the envelope address that led to a recipient.
func (s *sentBefore) hasEnvelopeOf(rc *tables.Recipient) bool {
	return slices.Contains(s.envelope, cmp.Or(rc.Original, rc.Address))
}

// findSentBefore returns the recipients that rules 1 and 2 exclude for the original message origin.
func (d *decider) findSentBefore(origin mail.ID) (s sentBefore) {
	if d.planned != nil {
		s.envelope = slices.Clone(d.planned.envelopes[origin])
	}
	s.exists = d.resubmitted.contains(d.Tables, origin)
	if !s.exists {
		return s
	}

	skipsPending := !d.request.Again || d.request.OwnMail
	s.recipients = map[string]sendState{}
	for m := range d.Resubmissions(origin) {
		// The Children of a request are its parts, and count as the request itself.
		own := d.request.Owns(m)
		if own && m.Recategorized { // the recipients of m come from looking up the envelope again
			s.envelope = append(s.envelope, m.Envelope.Recipients...)
		}

		for i := range m.Recipients {
			rc := &m.Recipients[i]
			switch {
			case own: // rule 1
				s.add(rc.Address, sentDone)
			case rc.State == tables.Pending && skipsPending: // rule 2
				s.add(rc.Address, sentPending)
			}
		}
	}
	return s
}

// wasSent reports whether an address must not be sent the message again.
func (d *decider) wasSent(c *choice, address string) bool {
	if len(c.sent.recipients) == 0 && d.planned == nil {
		return false // the usual case; AddressKey is expensive
	}
	return d.wasSentKey(c, directory.AddressKey(address))
}

// wasSentKey is wasSent for the directory.AddressKey of an address.
func (d *decider) wasSentKey(c *choice, addressKey string) bool {
	return c.sent.recipients[addressKey] != 0 || d.planned.has(c.origin, addressKey)
}

// resubmittedIDs answers quickly whether a message was resubmitted before. The scan
// asks for messages mostly in the order of their IDs, and most were never
// resubmitted. So one index lookup finds the next message that was, and answers for
// all before it.
type resubmittedIDs struct {
	last mail.ID // the scan has last asked for this message
	next mail.ID // the first resubmitted message at or after last, when it was looked up
}

// contains reports whether a message was resubmitted before. It looks the same
// message up again when asked twice, because it may have been resubmitted in
// between.
func (s *resubmittedIDs) contains(t tables.Tables, id mail.ID) bool {
	isKnownAbsent := s.last.Compare(id) < 0 && id.Compare(s.next) < 0
	if !isKnownAbsent {
		s.next = mail.ID(bytes.Repeat([]byte{0xff}, len(id))) // after all IDs, in case no resubmitted message follows
		for k := range t.Scan(tables.Tab(tables.TabOrigin).Id(id), tables.Tab(tables.TabOrigin).End()) {
			copy(s.next[:], k[2:]) // the ID of the original message follows the two bytes of the table
			break
		}
	}
	s.last = id
	return s.next == id
}
