package tables

import "mailraft/internal/mail"

// Status is a message's stage in its lifecycle. After delivery, the primary
// server keeps the message in its Primary Safety Net, and the shadow server
// keeps it in its Shadow Safety Net. The shadow server considers the message
// queued until it learns of the delivery and acknowledges it.
//
// The values are stored, so they must never change. TestRandomCommands checks
// that only the transitions listed below occur.
type Status uint8

// Message statuses. A message is active if its status is less than StatusFinished.
const (
	// StatusQueued means that the message can be delivered, unless
	// Message.Suspension is set. It's followed by StatusFinished.
	StatusQueued Status = 0
	// StatusExpanding means that the message is addressed to large groups,
	// which are being expanded into smaller messages called pieces. Nothing is
	// delivered until that finishes. It's followed by StatusQueued or
	// StatusFinished.
	StatusExpanding Status = 1
	// StatusPiece means that the message is a piece of an expansion that's
	// still in progress, and can't be delivered yet. It's followed by
	// StatusQueued or StatusFinished.
	StatusPiece Status = 2
	// StatusFinished means that every recipient has an outcome and the message
	// is in the Primary Safety Net. It's followed by StatusAcknowledged or
	// StatusShadowOnly.
	StatusFinished Status = 3
	// StatusAcknowledged means that the shadow server knows the message is
	// finished, so it's in both Safety Nets. It returns to StatusFinished if it
	// loses its shadow server.
	StatusAcknowledged Status = 4
	// StatusShadowOnly means that the message expired from the Primary Safety
	// Net without being acknowledged by the shadow server. The shadow server
	// considers it queued until message-expiration-timeout has passed, and only
	// then starts its own hold time, so it keeps the message for longer.
	StatusShadowOnly Status = 5
)

// MessageSuspension explains why an active message isn't being delivered. It
// lasts until an administrator resumes, bounces or deletes the message.
type MessageSuspension struct {
	Cause SuspensionCause `cbor:"1,keyasint" json:"-"`
	At    mail.Time       `cbor:"2,keyasint" json:"at"`
	Text  string          `cbor:"3,keyasint,omitempty" json:"text"`
}

// SuspensionCause is the reason a message is suspended. The values are stored,
// so they must never change.
type SuspensionCause uint8

// Suspension causes.
const (
	ByOperator SuspensionCause = 1
	ByFilter   SuspensionCause = 2 // quarantined by a mail filter
	AsPoison   SuspensionCause = 3 // repeatedly caused crashes or internal errors; also blocks DSNs
)

// IsSuspended reports whether the message is suspended for the given cause.
func (m *Message) IsSuspended(cause SuspensionCause) bool {
	return m.Suspension != nil && m.Suspension.Cause == cause
}

// Quarantine returns the mail filter's reason for quarantining the message, or
// "" if it isn't quarantined.
func (m *Message) Quarantine() string {
	if !m.IsSuspended(ByFilter) {
		return ""
	}
	return m.Suspension.Text
}

// Risks records the redundancy that an active message is missing. The leader
// keeps proposing the Protect command until it's restored. A missing shadow
// server is indicated by a zero Message.Shadow instead.
type Risks struct {
	UnderReplicated bool `cbor:"1,keyasint,omitempty"` // fewer holders than Settings.HoldersNeeded
	NoOwner         bool `cbor:"2,keyasint,omitempty"` // the primary server is down and no running member has the content
}

// Abort is an administrator's request to bounce or delete a message whose
// groups are still being expanded. Any pieces that the expansion has already
// created (see StatusPiece) are bounced or deleted when they're queued.
type Abort struct {
	Bounce bool        `cbor:"1,keyasint,omitempty"` // bounce rather than delete
	Reply  *mail.Reply `cbor:"2,keyasint"`
}
