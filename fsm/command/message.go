package command

import (
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// These commands follow a message from its acceptance to the outcomes of its deliveries, and let operators change
// queued mail. Package queue applies them. Content is not in the commands: members store it before.

// Accept accepts a message. It is queued on its primary server, which delivers it, and
// on its shadow server, which also stores it.
type Accept struct {
	Submission mail.Submission `cbor:"1,keyasint"`
	// Salvages is set for a message from a data directory that is out of use. It is accepted
	// only once. See Salvage.
	Salvages *StrandedID `cbor:"2,keyasint,omitempty"`
}

// StrandedID identifies a message on an old disk whose log has diverged from that of the cluster, for
// example because the cluster was recovered without this disk. Two such histories may have messages with
// the same queue id, so the term is part of the identity.
type StrandedID struct {
	Term tables.Term `cbor:"1,keyasint"` // in which it was accepted
	ID   mail.ID     `cbor:"2,keyasint"`
}

// StrandedMax limits the messages in one Salvage command.
const StrandedMax = 2000

// Salvage lists the undelivered messages of a data directory that is out of use, which were
// accepted in one term, from log index From to End. All other messages in this range are
// finished. So they are not sent from an older disk that does not know this.
type Salvage struct {
	Term     tables.Term       `cbor:"1,keyasint"`
	From     uint64            `cbor:"2,keyasint"`
	End      uint64            `cbor:"3,keyasint"`
	Messages []tables.Stranded `cbor:"4,keyasint,omitempty"` // they are sorted by log index
}

// Withdraw makes sure that a submission is never accepted later, because the client
// got a temporary error (4xx). Only the member that sent this reply proposes it. If
// the submission was accepted before, the answer has the queue id.
type Withdraw struct {
	Content mail.ContentID `cbor:"1,keyasint"`
}

// Expand expands the next part of a message's large groups.
type Expand struct {
	ID mail.ID `cbor:"1,keyasint"`
}

// Report has the outcomes of a member's deliveries.
type Report struct {
	Member  mail.MemberID        `cbor:"1,keyasint"`
	Reports []mail.AttemptResult `cbor:"2,keyasint"`
}

// Discard confirms that a shadow server knows that these messages are finished, so it
// no longer has to be ready to deliver them.
type Discard struct {
	Member mail.MemberID `cbor:"1,keyasint"`
	IDs    []mail.ID     `cbor:"2,keyasint"`
}

// Delays lists messages that have been queued for longer than
// delay-notification-timeout. Their senders are notified once for each recipient,
// unless they have declined that (RFC 3461 §5.2.5).
type Delays struct {
	IDs []mail.ID `cbor:"1,keyasint"`
}

// Reroute lists messages with pending recipients for which the directory has another
// destination than before.
type Reroute struct {
	IDs []mail.ID `cbor:"1,keyasint"`
}

// ContentLost marks messages as lost, because no member has their content. Either an
// operator decides this, or a member that found the content nowhere. The messages stay
// queued, but members stop waiting for this content before they report that they have all content.
//
// If FoundOn is set, the command does the opposite: that member has found the content.
type ContentLost struct {
	IDs     []mail.ID     `cbor:"1,keyasint"`
	FoundOn mail.MemberID `cbor:"2,keyasint,omitempty"`
	By      string        `cbor:"3,keyasint,omitempty"`
	Reason  string        `cbor:"4,keyasint,omitempty"`
}

// ContentLostMax limits the messages in one ContentLost command.
const ContentLostMax = 1000

// Limit is the body of two commands that do a piece of their work at a time, so that other entries are not delayed.
// Expire removes old delivered mail. Protect repairs queued messages that have too few holders, or lack a primary or
// shadow server.
type Limit struct {
	Rows int `cbor:"1,keyasint"` // the command looks at no more than this many messages
}

// QueueChange suspends or resumes delivery to one destination, or to all.
type QueueChange struct {
	Key     mail.QueueKey `cbor:"1,keyasint"` // mail.EveryQueue stands for all destinations
	Suspend bool          `cbor:"2,keyasint,omitempty"`
	Reason  string        `cbor:"3,keyasint,omitempty"`
	By      string        `cbor:"4,keyasint,omitempty"`
}

// MessageChange is an operator's change to queued messages.
type MessageChange struct {
	Op     ops.Op    `cbor:"1,keyasint"` // retry, delete, suspend, resume, bounce, redirect
	IDs    []mail.ID `cbor:"2,keyasint"`
	Reason string    `cbor:"3,keyasint,omitempty"`
	By     string    `cbor:"4,keyasint,omitempty"`
	// Redirect needs one of these: the database that the mailboxes are in now, or
	// another address.
	Database string `cbor:"5,keyasint,omitempty"`
	To       string `cbor:"6,keyasint,omitempty"`
	// Queue limits retry to the recipients that wait for this destination. Empty: all
	// recipients.
	Queue mail.QueueKey `cbor:"7,keyasint,omitempty"`
	// Text is for the sender of a bounced message.
	Text string `cbor:"8,keyasint,omitempty"`
	// Recipients limits redirect to the recipients with these addresses. Empty: all
	// recipients.
	Recipients []string `cbor:"9,keyasint,omitempty"`
}
