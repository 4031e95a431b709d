package tables

import (
	"fmt"
	"slices"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// Message is the row of a message: everything that the boundary knows about it, except its content. One row describes
// the message on its primary and on its shadow server, in the queue and later in the Safety Net, so the two servers
// cannot contradict each other.
//
// Holders are the members that have the content. A DSN is a notice to the sender.
type Message struct {
	ID       mail.ID       `cbor:"1,keyasint,omitzero"`
	Content  mail.Content  `cbor:"2,keyasint"`
	Envelope mail.Envelope `cbor:"3,keyasint"`
	Trace    mail.Trace    `cbor:"4,keyasint"`
	Fields   mail.Fields   `cbor:"5,keyasint"`
	// Overlay has the corrections of the header that the stored content lacks.
	Overlay  *mail.Overlay `cbor:"26,keyasint,omitempty"`
	Accepted mail.Time     `cbor:"6,keyasint,omitempty"`

	// Primary is the owner: it delivers the message, or has done so.
	//
	// Invariant: no other member starts a delivery. It changes only if the owner gives the message away, or its lease has
	// ended.
	Primary mail.MemberID `cbor:"7,keyasint"`
	Shadow  mail.MemberID `cbor:"8,keyasint,omitempty"`  // it takes over if Primary fails; zero means that there is none
	Shard   Shard         `cbor:"30,keyasint,omitempty"` // the content was accepted in this shard; a takeover does not change it
	// Holders are known to have the content. Members that have it according to Member.Complete need not be
	// listed.
	Holders []mail.MemberID `cbor:"12,keyasint,omitempty"`
	// ContentLost is set if the content was missing on all members. Since then only Holders have it, if any.
	ContentLost bool               `cbor:"29,keyasint,omitempty"`
	Risks       Risks              `cbor:"18,keyasint,omitzero"`
	Status      Status             `cbor:"9,keyasint,omitempty"`
	Suspension  *MessageSuspension `cbor:"17,keyasint,omitempty"` // nil if it may be delivered; else it says why not
	// Faults counts the last attempts in a row that crashed the member, or failed because of an internal
	// error.
	Faults     int         `cbor:"27,keyasint,omitempty"`
	Recipients []Recipient `cbor:"11,keyasint"`
	Events     []Event     `cbor:"13,keyasint,omitempty"`
	// HasHiddenAttempts is set if Events has dropped an event for which hidesAttempt is true.
	HasHiddenAttempts bool `cbor:"40,keyasint,omitempty"`
	// GraceUntil is set when the message is resumed. It doesn't expire before then.
	GraceUntil mail.Time `cbor:"41,keyasint,omitempty"`

	// Safety Net.
	Finished        mail.Time     `cbor:"10,keyasint,omitempty"` // when the last recipient got its outcome; zero while active
	ShadowHoldStart mail.Time     `cbor:"20,keyasint,omitempty"` // StatusShadowOnly: when the hold time of the shadow begins
	KeptForRequest  uint64        `cbor:"24,keyasint,omitempty"` // this request keeps it beyond its hold time
	LostWith        mail.MemberID `cbor:"23,keyasint,omitempty"` // this former member had it in a Primary Safety Net that was lost

	// Expansion of large groups.
	Parent        mail.ID              `cbor:"15,keyasint,omitzero"`  // message whose expansion has created this one
	PendingGroups []directory.GroupRef `cbor:"16,keyasint,omitempty"` // large groups that must still be expanded
	Groups        []directory.GroupRef `cbor:"21,keyasint,omitempty"` // versions of groups that are kept for the expansion
	// Abort is what happens to the pieces of a message in StatusExpanding. If it is nil, they are
	// delivered.
	Abort *Abort `cbor:"19,keyasint,omitempty"`
	// Expanded has the positions of expanded envelope recipients about which the sender must still be sent a
	// DSN.
	Expanded []int `cbor:"28,keyasint,omitempty"`

	// DSNs and resubmissions.
	Origin  mail.ID `cbor:"14,keyasint,omitzero"`  // DSN: the message that it is about; resubmission: the original message
	Request uint64  `cbor:"22,keyasint,omitempty"` // this request has created the resubmission; zero for other messages
	// Recategorized is set for a resubmission whose recipients were found by resolving
	// the envelope again, instead of copying those of the original message.
	Recategorized bool `cbor:"25,keyasint,omitempty"`
}

// Active reports whether the message has not finished: a recipient is still pending, or
// its groups are being expanded.
func (m *Message) Active() bool { return m.Status < StatusFinished }

// Bounce reports whether the message has the null reverse-path. No DSN may be
// created for it (RFC 5321 §6.1).
func (m *Message) Bounce() bool { return m.Envelope.ReversePath == "" }

// Silent reports whether the sender never gets a notification (DSN) about the message. That is so without a sender,
// and for a resubmission, which only repeats an earlier delivery.
func (m *Message) Silent() bool { return m.Bounce() || m.Request != 0 }

// Expands reports whether the expansion of large groups has work to do: it creates messages for their
// members (pieces), and then queues these. While the message is suspended, its pieces are not queued,
// so that a later deletion or bounce applies to them.
func (m *Message) Expands() bool {
	mayProceed := m.Suspension == nil || m.Abort != nil
	return m.Status == StatusExpanding && (len(m.PendingGroups) > 0 || mayProceed)
}

// NeedsNotice reports whether the sender must still be sent a DSN about a success, a delay
// or an expansion.
func (m *Message) NeedsNotice() bool {
	return len(m.Expanded) > 0 ||
		slices.ContainsFunc(m.Recipients, func(r Recipient) bool { return r.PendingNotices != 0 })
}

// OriginOf returns the message as it was first accepted: for a resubmission the
// message that it repeats, and for a piece of a large group the whole message.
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

// Top returns the header fields that precede the stored content when the message is
// delivered or shown: our trace field, then Marks. The trace field is that of OriginOf,
// because the message was received only once.
func (m *Message) Top() []byte {
	id, at := OriginOf(m), m.Accepted
	if id != m.ID {
		at = id.Time()
	}
	return append(m.Trace.Received(id, at, m.Envelope.Recipients), m.Marks()...)
}

// MayHaveArrived reports whether a pending recipient may already have the message: it is a
// resubmission, or the result of an earlier attempt is unknown. The attempts to a former
// destination count, because the mailbox may have moved together with its mail.
func (m *Message) MayHaveArrived(r *Recipient) bool {
	if m.Request != 0 || r.Attempts > 0 || r.InDoubt {
		return true
	}
	// A redirect of many recipients has no event.
	isRedirected := func(r Recipient) bool { return r.State == Redirected }
	return m.HasHiddenAttempts || slices.ContainsFunc(m.Events, hidesAttempt) || slices.ContainsFunc(m.Recipients, isRedirected)
}

// hidesAttempt reports whether an attempt may have been made before the event that Recipient.Attempts does not count.
// That is so for a takeover, a delivery to an outdated database copy, and a change of the destination.
func hidesAttempt(e Event) bool {
	return e.Kind == EventTakeover || e.Kind == EventStale || e.Kind == EventRedirected
}

// Marks returns header fields that tell recipients about a resubmission, each with
// its CRLF.
func (m *Message) Marks() []byte {
	if m.Request == 0 {
		return nil
	}
	return fmt.Appendf(nil, "%s: %d\r\n", mail.ResubmitField, m.Request)
}

// Lost reports whether the content was given up (ContentLost) and no member has reported it since. IsContentMissing
// is also true if only members that are down have reported it, and WaitsForContent is about the delivery.
func (m *Message) Lost() bool { return m.ContentLost && len(m.Holders) == 0 }

// IsContentMissing reports whether the content was given up and no running member has
// reported it since.
func (t Tables) IsContentMissing(m *Message) bool {
	return m.ContentLost && !slices.ContainsFunc(m.Holders, func(id mail.MemberID) bool {
		h, ok := t.Member(id)
		return ok && h.Up && h.Retired == 0
	})
}

// WaitsForContent reports whether no running member can deliver the message, because
// the content is missing.
func (m *Message) WaitsForContent() bool {
	return m.Risks.NoOwner || m.Active() && m.ownerLacksContent()
}

// ownerLacksContent reports whether the content was given up and the owner has not
// reported it since. Attempts would only fail, and the last one would bounce the
// message.
func (m *Message) ownerLacksContent() bool {
	return m.ContentLost && !slices.Contains(m.Holders, m.Primary)
}
