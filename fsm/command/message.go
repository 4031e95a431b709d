package command

import (
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// These commands track a message from acceptance to final delivery, and let
// administrators modify queued mail. Package queue handles them. They never
// include message content, which members store beforehand.

// Accept accepts a message, queueing it on its primary server for delivery and
// on its shadow server as a backup.
type Accept struct {
	Submission mail.Submission `cbor:"1,keyasint"`
	// Salvages identifies the original of a message rescued from an old data
	// directory, so that it's only accepted once. See Salvage.
	Salvages *StrandedID `cbor:"2,keyasint,omitempty"`
	// Resolved holds a salvaged message's pending recipients. If it's set, the
	// envelope isn't resolved again, since that could repeat a forward or reach
	// a different person.
	Resolved []tables.Recipient `cbor:"3,keyasint,omitempty"`
	Origin   mail.ID            `cbor:"4,keyasint,omitzero"` // for a DSN, the message that it reports on
}

// StrandedID identifies a message on an old disk whose log has diverged from
// the cluster's, for example because the cluster was recovered without it.
// Diverged histories can reuse a queue ID, so the term is needed too.
type StrandedID struct {
	Term tables.Term `cbor:"1,keyasint"` // term in which it was accepted
	ID   mail.ID     `cbor:"2,keyasint"`
}

// MaxStranded is the maximum number of messages in a Salvage command.
const MaxStranded = 2000

// Salvage is the first step in rescuing mail from an old data directory whose
// log has diverged from the cluster's. It lists the undelivered messages there
// that were accepted in one term, at log indexes From through End, inclusive.
// Each can then be accepted again; see Accept.Salvages.
//
// Any message in that range that isn't listed is known to be finished, so it
// won't be salvaged from an even older disk that still has it queued.
type Salvage struct {
	Term     tables.Term       `cbor:"1,keyasint"`
	From     uint64            `cbor:"2,keyasint"`
	End      uint64            `cbor:"3,keyasint"`
	Messages []tables.Stranded `cbor:"4,keyasint,omitempty"` // sorted by log index
}

// Withdraw prevents a submission, identified by its content ID, from being
// accepted later, for example by an Accept that's still in flight. It's used
// when the client is given a temporary error (4xx), since the client's retry
// would then create a duplicate. Only the member that's replying to that client
// proposes it. If the submission was already accepted, it's too late to
// withdraw, and the result contains its queue ID.
type Withdraw struct {
	Content mail.ContentID `cbor:"1,keyasint"`
}

// Expand replaces the next part of a message's large groups with their members.
// A large group takes several log entries to expand.
type Expand struct {
	ID mail.ID `cbor:"1,keyasint"`
}

// Report records the outcomes of a member's delivery attempts.
type Report struct {
	Member  mail.MemberID        `cbor:"1,keyasint"`
	Reports []mail.AttemptResult `cbor:"2,keyasint"`
}

// Discard is a shadow server's acknowledgment that the listed messages are
// finished, so it no longer needs to be ready to deliver them.
type Discard struct {
	Member mail.MemberID `cbor:"1,keyasint"`
	IDs    []mail.ID     `cbor:"2,keyasint"`
}

// Delays lists messages that have been queued for longer than
// delay-notification-timeout. Their senders get one delay warning per
// recipient, unless they opted out (RFC 3461 §5.2.5).
type Delays struct {
	IDs []mail.ID `cbor:"1,keyasint"`
}

// Reroute lists messages with pending recipients whose destination in the
// directory has changed.
type Reroute struct {
	IDs []mail.ID `cbor:"1,keyasint"`
}

// ContentLost marks messages whose content no member has. It's proposed by an
// administrator, or by a member that couldn't find the content anywhere. The
// messages stay queued, but members skip them when reporting the log index up
// to which they have all content. Otherwise, that index could never advance.
//
// If FoundOn is set, the command instead records that the content turned up on
// that member.
type ContentLost struct {
	IDs     []mail.ID     `cbor:"1,keyasint"`
	FoundOn mail.MemberID `cbor:"2,keyasint,omitempty"`
	By      string        `cbor:"3,keyasint,omitempty"`
	Reason  string        `cbor:"4,keyasint,omitempty"`
}

// MaxContentLost is the maximum number of messages in a ContentLost command.
const MaxContentLost = 1000

// Limit is the body of two kinds of entry that work in batches to avoid
// delaying others. KindExpire deletes old delivered mail. KindProtect repairs
// queued messages that have too few holders or are missing a primary or shadow
// server.
type Limit struct {
	Rows int `cbor:"1,keyasint"` // maximum number of messages to examine
}

// QueueChange suspends or resumes delivery to one or all destinations.
type QueueChange struct {
	Key     mail.QueueKey `cbor:"1,keyasint"` // mail.EveryQueue means all destinations
	Suspend bool          `cbor:"2,keyasint,omitempty"`
	Reason  string        `cbor:"3,keyasint,omitempty"`
	By      string        `cbor:"4,keyasint,omitempty"`
}

// MessageChange applies an administrator's action to queued messages.
type MessageChange struct {
	Op     ops.Op    `cbor:"1,keyasint"` // retry, delete, suspend, resume, bounce or redirect
	IDs    []mail.ID `cbor:"2,keyasint"`
	Reason string    `cbor:"3,keyasint,omitempty"`
	By     string    `cbor:"4,keyasint,omitempty"`
	// A redirect requires either Database, where the mailboxes are now, or To,
	// a different address.
	Database string `cbor:"5,keyasint,omitempty"`
	To       string `cbor:"6,keyasint,omitempty"`
	// Queue limits a retry to recipients queued for this destination. Empty
	// means all recipients.
	Queue mail.QueueKey `cbor:"7,keyasint,omitempty"`
	// Text is the explanation sent to the sender in a bounce.
	Text string `cbor:"8,keyasint,omitempty"`
	// Recipients limits either kind of redirect to these addresses. Empty means
	// all recipients.
	Recipients []string `cbor:"9,keyasint,omitempty"`
}
