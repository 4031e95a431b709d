package tables

import (
	"fmt"
	"slices"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// Message is everything that the cluster knows about a message, apart from its
// content. The primary and shadow servers share this one row, both in the queue
// and later in the Safety Net, so they can't disagree about the message's
// state.
//
// Most messages are submitted by a client, but three kinds are created from
// another message:
//   - A resubmission redelivers an earlier message. Request and Origin are set.
//   - A piece carries some of the recipients of a large group (mailing list),
//     or of a message that needs many transactions. Parent is set.
//   - A DSN (delivery status notification), such as a bounce, reports on the
//     message in Origin.
type Message struct {
	ID       mail.ID       `cbor:"1,keyasint,omitzero"`
	Content  mail.Content  `cbor:"2,keyasint"`
	Envelope mail.Envelope `cbor:"3,keyasint"`
	// Trace records how the message was received, and Fields holds its
	// Message-ID, Date and Subject.
	Trace  mail.Trace  `cbor:"4,keyasint"`
	Fields mail.Fields `cbor:"5,keyasint"`
	// Overlay holds the header fields to add and remove when the content is
	// read, since stored content is never modified.
	Overlay  *mail.Overlay `cbor:"26,keyasint,omitempty"`
	Accepted mail.Time     `cbor:"6,keyasint,omitempty"`

	// Primary is the message's owner, the member responsible for delivering it.
	//
	// Invariant: no other member starts a delivery. Ownership only changes when
	// the owner hands the message over or its lease expires.
	Primary mail.MemberID `cbor:"7,keyasint"`
	Shadow  mail.MemberID `cbor:"8,keyasint,omitempty"`  // takes over if Primary fails; zero if there's none
	Shard   Shard         `cbor:"30,keyasint,omitempty"` // the group of members that stores the content; unchanged by takeovers
	// Holders lists members known to have the content. It may omit members of
	// the shard that have reported fetching all content up to this message, so
	// use [Member.HasContent] to check a particular member.
	Holders []mail.MemberID `cbor:"12,keyasint,omitempty"`
	// ContentLost is set if the content was found to be missing on every
	// member. From then on, only members in Holders can be assumed to have it.
	ContentLost bool `cbor:"29,keyasint,omitempty"`
	// Risks records the redundancy that an active message is missing.
	Risks      Risks              `cbor:"18,keyasint,omitzero"`
	Status     Status             `cbor:"9,keyasint,omitempty"`
	Suspension *MessageSuspension `cbor:"17,keyasint,omitempty"` // why delivery is blocked; nil if it isn't
	// Faults is the number of consecutive attempts that crashed the member or
	// hit an internal error.
	Faults     int         `cbor:"27,keyasint,omitempty"`
	Recipients []Recipient `cbor:"11,keyasint"`
	Events     []Event     `cbor:"13,keyasint,omitempty"`
	// HasHiddenAttempts is set if Events was trimmed and lost the evidence of a
	// possible earlier delivery attempt. See hidesAttempt.
	HasHiddenAttempts bool `cbor:"40,keyasint,omitempty"`
	// GraceUntil is set when a message is resumed or redirected. It won't expire
	// before then.
	GraceUntil mail.Time `cbor:"41,keyasint,omitempty"`

	// Safety Net.
	Finished mail.Time `cbor:"10,keyasint,omitempty"` // when the last recipient finished; zero while active
	// ShadowHoldStart is when the shadow server's hold time starts in
	// StatusShadowOnly. A shadow server that's unaware that the message is
	// finished considers it queued until it expires, so the value is Finished
	// plus message-expiration-timeout.
	ShadowHoldStart  mail.Time `cbor:"20,keyasint,omitempty"`
	PinnedForRequest uint64    `cbor:"24,keyasint,omitempty"` // one of the requests keeping it past its hold time
	// KeptAt is when the message last got another hold time (see Tables.IsKeptForSender)
	// or, if it's a queued event, another lifetime.
	KeptAt mail.Time `cbor:"57,keyasint,omitempty" format:"2"`
	// LostPrimary is a former primary server that was removed without handing the
	// message over. Resubmissions are reported as made on its behalf.
	LostPrimary mail.MemberID `cbor:"23,keyasint,omitempty"`

	// Expansion splits mail for large groups into smaller messages called
	// pieces. Editing a group creates a new version, so the message pins the
	// versions that it's using.
	Parent        mail.ID              `cbor:"15,keyasint,omitzero"`  // for a piece, the message it was expanded from
	PendingGroups []directory.GroupRef `cbor:"16,keyasint,omitempty"` // progress through the groups; empty once all are expanded
	PinnedGroups  []directory.GroupRef `cbor:"21,keyasint,omitempty"` // pinned versions; only Address and Version are set
	// Pieces lists the messages that were split from this one.
	Pieces []mail.ID `cbor:"58,keyasint,omitempty" format:"2"`
	// Abort is set if the pieces of a message in StatusExpanding should be
	// bounced or deleted instead of delivered.
	Abort *Abort `cbor:"19,keyasint,omitempty"`
	// PendingExpansionDSNs holds the indexes of the envelope recipients that
	// are groups and for which the sender is still owed an "expanded" DSN (RFC
	// 3461).
	PendingExpansionDSNs []int `cbor:"28,keyasint,omitempty"`

	// DSNs and resubmissions.
	Origin  mail.ID `cbor:"14,keyasint,omitzero"`  // the message that this DSN or resubmission was created from
	Request uint64  `cbor:"22,keyasint,omitempty"` // the request that created this resubmission; otherwise zero
	// BouncedRecipients is set in a bounce to the number of recipients that count
	// toward Boundary.Unreturned if it fails.
	BouncedRecipients int `cbor:"55,keyasint,omitempty"`
	// Bounces lists the bounces about this message that have BouncedRecipients.
	Bounces []mail.ID `cbor:"56,keyasint,omitempty" format:"2"`
	// Recategorized is set if a resubmission's recipients were resolved again
	// from the envelope instead of being copied from the original message.
	Recategorized bool `cbor:"25,keyasint,omitempty"`
	// WasRedirected is set if an administrator redirected, removed or bounced a
	// recipient, so that the envelope no longer says where the mail belongs.
	// Resubmissions inherit it.
	WasRedirected bool `cbor:"50,keyasint,omitempty"`
}

// Active reports whether the message still has pending recipients or is being
// expanded. Statuses are numbered in lifecycle order.
func (m *Message) Active() bool { return m.Status < StatusFinished }

// HasNullSender reports whether the message has the null reverse-path, as
// bounces do. No DSN may be generated for such a message (RFC 5321 §6.1).
func (m *Message) HasNullSender() bool { return m.Envelope.ReversePath == "" }

// IsDSN reports whether the message is a DSN that we generated.
func (m *Message) IsDSN() bool { return !m.Origin.IsZero() && m.Request == 0 }

// IsEvent reports whether the message is a DSN for an application's webhook.
func (m *Message) IsEvent() bool { return m.Envelope.Webhook != "" }

// IsSubmitted reports whether the message comes from a client that may relay,
// and that isn't passing on someone else's mail with XFORWARD.
func (m *Message) IsSubmitted() bool {
	// A milter that adds a recipient also sets Relay, whoever the client is.
	mayRelay := m.Envelope.Relay && m.Trace.Client.Kind != mail.UntrustedClient
	return mayRelay && m.Trace.Forwarded == mail.Forwarded{}
}

// HasFailures reports whether any recipient has failed or expired.
func (m *Message) HasFailures() bool {
	return slices.ContainsFunc(m.Recipients, func(r Recipient) bool { return r.State == Failed || r.State == Expired })
}

// OwnEnvelope returns the envelope recipients by which a search may find m. Once
// its pieces are queued, they stand for their own recipients.
func (m *Message) OwnEnvelope() []string {
	if len(m.Pieces) > 0 && m.Status != StatusExpanding {
		return nil
	}
	return m.Envelope.Recipients
}

// HoldStart returns the start of a finished message's current hold time.
func (m *Message) HoldStart() mail.Time { return max(m.Finished, m.ShadowHoldStart, m.KeptAt) }

// OriginalSender returns the envelope sender before any rewrite-sender setting
// replaced it, or "" for the null sender.
func (m *Message) OriginalSender() string { return m.Envelope.OriginalSender() }

// SuppressesDSN reports whether DSNs are disabled for the message, either
// because it has no sender or because it's a resubmission of an earlier
// delivery.
func (m *Message) SuppressesDSN() bool { return m.HasNullSender() || m.Request != 0 }

// NeedsExpansion reports whether group expansion has work to do. It first
// creates pieces for the PendingGroups, and then queues the pieces for
// delivery.
//
// The second step waits while the message is suspended, so that deleting or
// bouncing the message later also applies to its pieces. Such an action sets
// Abort, which lets the step proceed.
func (m *Message) NeedsExpansion() bool {
	mayProceed := m.Suspension == nil || m.Abort != nil
	return m.Status == StatusExpanding && (len(m.PendingGroups) > 0 || mayProceed)
}

// NeedsDSN reports whether a success, delay or expansion DSN is pending.
func (m *Message) NeedsDSN() bool {
	return len(m.PendingExpansionDSNs) > 0 ||
		slices.ContainsFunc(m.Recipients, func(r Recipient) bool { return r.PendingDSNs != 0 })
}

// OriginOf returns the ID of the originally accepted message: m.Origin for a
// resubmission, m.Parent for an expansion piece, and m.ID otherwise. One step
// is enough, because a resubmission's Origin is set to OriginOf the message
// that it redelivers.
func OriginOf(m *Message) mail.ID {
	switch {
	case m.Request != 0:
		return m.Origin
	case !m.Parent.IsZero():
		return m.Parent
	default:
		return m.ID
	}
}

// AddedHeaders returns the header fields to prepend to the stored content when
// delivering or displaying the message: our Received field, followed by
// ResubmitHeader. The Received field describes OriginOf(m), since that's the
// only message we actually received.
func (m *Message) AddedHeaders() []byte {
	id, at := OriginOf(m), m.Accepted
	if id != m.ID {
		// An ID contains the time at which its message was created.
		at = id.Time()
	}
	return append(m.Trace.Received(id, at, m.Envelope.Recipients), m.ResubmitHeader()...)
}

// MayHaveArrived reports whether the pending recipient r might already have the
// message, because it's a resubmission or an earlier attempt may have succeeded
// without our knowing. Attempts to a previous destination count too, since the
// mailbox may have moved along with its mail.
func (m *Message) MayHaveArrived(r *Recipient) bool {
	if m.Request != 0 || r.Attempts > 0 || r.InDoubt {
		return true
	}
	// If any recipient was redirected, r may be its replacement. The events
	// alone aren't enough, because redirecting many recipients at once doesn't
	// record any.
	isRedirected := func(r Recipient) bool { return r.State == Redirected }
	return m.HasHiddenAttempts || slices.ContainsFunc(m.Events, hidesAttempt) || slices.ContainsFunc(m.Recipients, isRedirected)
}

// hidesAttempt reports whether e may have been preceded by an attempt that
// Recipient.Attempts doesn't count. That's possible after a takeover, a
// delivery to a copy that was no longer active, or a change of destination.
func hidesAttempt(e Event) bool {
	return e.Kind == EventTakeover || e.Kind == EventStale || e.Kind == EventRedirected
}

// ResubmitHeader returns the CRLF-terminated header field that marks a
// resubmission, or nil for other messages.
func (m *Message) ResubmitHeader() []byte {
	if m.Request == 0 {
		return nil
	}
	return fmt.Appendf(nil, "%s: %d\r\n", mail.ResubmitField, m.Request)
}

// Lost reports whether the content was declared lost and no member has reported
// having it since. A member that finds the content later is added to Holders.
func (m *Message) Lost() bool { return m.ContentLost && len(m.Holders) == 0 }

// IsContentMissing is like [Message.Lost], but ignores holders that are down or
// have been removed. If it's true, m can be moved to another member without
// waiting for its content.
func (t Tables) IsContentMissing(m *Message) bool {
	return m.ContentLost && !slices.ContainsFunc(m.Holders, func(id mail.MemberID) bool {
		h, ok := t.Member(id)
		return ok && h.Up && !h.IsRetired()
	})
}

// WaitsForContent reports whether delivery is blocked by unavailable content.
// Either the primary server is down and no running member has the content
// (Risks.NoOwner), or the content was declared lost and the primary server
// doesn't have it.
func (m *Message) WaitsForContent() bool {
	return m.Risks.NoOwner || m.Active() && m.ownerMissingContent()
}

// ownerMissingContent reports whether the content was declared lost and the
// owner hasn't reported having it since. Delivery attempts would only fail and
// eventually bounce the message.
func (m *Message) ownerMissingContent() bool {
	return m.ContentLost && !slices.Contains(m.Holders, m.Primary)
}
