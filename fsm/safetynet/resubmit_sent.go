package safetynet

import (
	"bytes"
	"cmp"
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file keeps resubmit requests from creating duplicates. The rules are:
//
//  1. A request sends each message to each recipient only once.
//  2. It skips a recipient that another request is currently sending the
//     message to, unless Request.AllowDuplicates is set. A helpdesk request
//     (Request.OwnMail) always skips such a recipient, because an administrator
//     may have suspended the other message, and sending a new one would bypass
//     that.
//  3. It doesn't skip a recipient just because another request has delivered
//     the message, since the mailbox may have lost it again. It does if another
//     has relayed it, unless Request.AllowDuplicates is set.
//
// There's no separate table for this. We look at the resubmissions that
// requests have created. A dry run creates no messages, so it records what it
// would have sent in decider.planned.

// priorSends lists the recipients to skip because of a message's earlier resubmissions.
type priorSends struct {
	wasResubmitted bool                 // some request has resubmitted the message before
	recipients     map[string]sendState // keyed by directory.AddressKey
	// envelope lists the original envelope addresses that this request has
	// already handled. It's only used when the request looks those addresses up
	// in the directory again, instead of reusing the previous recipients.
	envelope []string

	recipientsRead int // in the earlier resubmissions; counts toward the entry's work limit
}

// sendState is the status of an earlier resubmission to a recipient. Zero means
// there is none. The recipient is skipped in every state.
// pendingInOtherRequest also adds to the request's InProgress count.
type sendState uint8

const (
	pendingInOtherRequest sendState = 1 // has no outcome yet, and may still fail
	resentByOtherRequest  sendState = 2 // accepted by a next hop
	sentByThisRequest     sendState = 3 // regardless of the outcome
)

// add records a resubmission to address. If there are several,
// sentByThisRequest takes precedence.
func (s *priorSends) add(address string, state sendState) {
	k := directory.AddressKey(address)
	s.recipients[k] = max(s.recipients[k], state)
}

// hasHandledEnvelopeOf reports whether this request has already handled the envelope
// address that resolved to rc.
func (s *priorSends) hasHandledEnvelopeOf(rc *tables.Recipient) bool {
	return slices.Contains(s.envelope, cmp.Or(rc.Original, rc.Address))
}

// loadPriorSends returns the recipients that this request has already sent the
// message to (rule 1), or that another request is still sending it to (rule 2).
// origin is the ID of the original message.
func (d *decider) loadPriorSends(origin mail.ID) (s priorSends) {
	if d.planned != nil {
		s.envelope = slices.Clone(d.planned.envelopes[origin])
	}
	s.wasResubmitted = d.resubmitted.contains(d.Tables, origin)
	if !s.wasResubmitted {
		return s
	}

	skipsPending := !d.request.AllowDuplicates || d.request.OwnMail
	s.recipients = map[string]sendState{}
	for m := range d.Resubmissions(origin) {
		s.recipientsRead += len(m.Recipients)
		// HasCreated includes messages that are counted under this request's
		// shadow requests.
		own := d.request.HasCreated(m)
		if own && m.Recategorized { // m's recipients came from resolving the envelope again
			s.envelope = append(s.envelope, m.Envelope.Recipients...)
		}

		for i := range m.Recipients {
			rc := &m.Recipients[i]
			switch {
			case own: // rule 1
				s.add(rc.Address, sentByThisRequest)
			case rc.State == tables.Pending && skipsPending: // rule 2
				s.add(rc.Address, pendingInOtherRequest)
			case rc.State == tables.Relayed && d.request.Relay.Relayed && skipsPending: // rule 3
				s.add(rc.Address, resentByOtherRequest)
			}
		}
	}
	return s
}

// hasPriorSend reports whether address should be skipped under rule 1 or 2.
// c.prior holds the result of loadPriorSends.
func (d *decider) hasPriorSend(c *choice, address string) bool {
	if len(c.prior.recipients) == 0 && d.planned == nil {
		return false // common case; avoids the expensive AddressKey
	}
	return d.hasPriorSendKey(c, directory.AddressKey(address))
}

// hasPriorSendKey is like hasPriorSend, but takes the result of
// directory.AddressKey. It's safe to call with a nil d.planned.
func (d *decider) hasPriorSendKey(c *choice, addressKey string) bool {
	return c.prior.recipients[addressKey] != 0 || d.planned.has(c.origin, addressKey)
}

// dependsOnPriorSends returns the mailboxes that an automatic request skips
// under rule 1 or 2 although they may be missing the message.
func (d *decider) dependsOnPriorSends(c *choice) map[string]bool {
	mailboxes := map[string]bool{}
	for _, i := range c.matchedIndexes {
		rc := &c.message.Recipients[i]
		if d.request.IsAutomatic() && d.hasPriorSend(c, rc.Address) && !d.isReplicated(rc) {
			mailboxes[directory.AddressKey(rc.Address)] = true
		}
	}
	return mailboxes
}

// resubmittedIDs is a cache for checking whether a message has been resubmitted
// before. It lasts no longer than one log entry or dry run. The scan visits
// messages mostly in ID order, and few have been resubmitted, so one index seek
// rules out many IDs. For example, if a query for message 10 finds that the
// next resubmitted one is 50, queries for 11 to 49 need no seek. Only IDs after
// the last query are ruled out, so it's safe to resubmit a message after
// querying it.
type resubmittedIDs struct {
	last mail.ID // most recently queried ID
	next mail.ID // first resubmitted ID at or after last, as of the latest seek
}

// contains reports whether the message id has been resubmitted before. Querying
// the same ID twice repeats the seek, because the message may have been
// resubmitted in between.
func (s *resubmittedIDs) contains(t tables.Tables, id mail.ID) bool {
	isKnownAbsent := s.last.Compare(id) < 0 && id.Compare(s.next) < 0
	if !isKnownAbsent {
		s.next = mail.ID(bytes.Repeat([]byte{0xff}, len(id))) // sorts after all IDs, in case the scan finds nothing
		for k := range t.Scan(tables.Tab(tables.TabOrigin).ID(id), tables.Tab(tables.TabOrigin).End()) {
			copy(s.next[:], k[2:]) // the origin ID follows the two-byte table prefix
			break
		}
	}
	s.last = id
	return s.next == id
}
