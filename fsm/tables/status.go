package tables

import "mailraft/internal/mail"

// Status is where a message is in its life. After its delivery, it is in the Primary Safety Net of its primary server,
// and in the Shadow Safety Net of its shadow server.
//
// The numbers are stored: never change them. TestRandomCommands checks that no other transitions happen
// than those listed here.
type Status uint8

// The statuses. A message is active before StatusFinished.
const (
	// StatusQueued: the message can be delivered, unless Message.Suspension is set. Next is
	// StatusFinished.
	StatusQueued Status = 0
	// StatusExpanding: its large groups are being expanded. Nothing is delivered before
	// that is complete. Next is StatusQueued or StatusFinished.
	StatusExpanding Status = 1
	// StatusPiece: created by an expansion that is not complete, and not delivered before
	// that. Next is StatusQueued or StatusFinished.
	StatusPiece Status = 2
	// StatusFinished: every recipient has an outcome. The message is in the Primary Safety
	// Net. Next is StatusAcknowledged or StatusShadowOnly.
	StatusFinished Status = 3
	// StatusAcknowledged: the shadow server knows that the message is finished, so it is in
	// both Safety Nets. It is StatusFinished again if it loses its shadow server.
	StatusAcknowledged Status = 4
	// StatusShadowOnly: it has expired in the Primary Safety Net, but the shadow server has
	// never acknowledged it, and keeps it for longer.
	StatusShadowOnly Status = 5
)

// MessageSuspension says why an active message is not delivered. It ends when an operator resumes, bounces or
// deletes the message.
type MessageSuspension struct {
	Cause SuspensionCause `cbor:"1,keyasint" json:"-"`
	At    mail.Time       `cbor:"2,keyasint" json:"at"`
	Text  string          `cbor:"3,keyasint,omitempty" json:"text"`
}

// SuspensionCause says why a message is suspended. The numbers are stored, so never change them.
type SuspensionCause uint8

// The causes.
const (
	ByOperator SuspensionCause = 1
	ByFilter   SuspensionCause = 2 // a filter has put the message into quarantine
	AsPoison   SuspensionCause = 3 // attempts have repeatedly crashed the member or caused internal errors; stops DSNs, too
)

// IsSuspended reports whether the message is suspended for the given cause.
func (m *Message) IsSuspended(r SuspensionCause) bool {
	return m.Suspension != nil && m.Suspension.Cause == r
}

// Quarantine returns why a filter has put the message into quarantine, or "" if it is
// not in quarantine.
func (m *Message) Quarantine() string {
	if !m.IsSuspended(ByFilter) {
		return ""
	}
	return m.Suspension.Text
}

// Risks lists the redundancy that an active message lacks. The leader repeats the command Protect to repair that. A
// missing shadow server is not listed here, but shown by Message.Shadow.
type Risks struct {
	FewHolders bool `cbor:"1,keyasint,omitempty"` // fewer members have the content than its shard needs
	NoOwner    bool `cbor:"2,keyasint,omitempty"` // the primary server is down, and no running member has the content
}

// Abort is an operator's order to bounce or delete a message whose groups are being expanded. The expansion may
// have created further messages already (StatusPiece). The order applies to these when they are queued.
type Abort struct {
	Bounce bool        `cbor:"1,keyasint,omitempty"` // false: they are deleted
	Reply  *mail.Reply `cbor:"2,keyasint"`
}
