package command

import (
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// These commands manage resubmit requests. Package safetynet handles them.

// RequestAdd creates a resubmit request for the deliveries that match all of
// the given filters. At least one of Database, Recipients, Sender, MessageID,
// IDs and Unrestored is required.
type RequestAdd struct {
	Database   string    `cbor:"1,keyasint,omitempty"`
	Recipients []string  `cbor:"2,keyasint,omitempty"`
	Sender     string    `cbor:"3,keyasint,omitempty"`
	MessageID  string    `cbor:"4,keyasint,omitempty"`
	Start      mail.Time `cbor:"5,keyasint,omitempty"` // earliest delivery time; zero means the oldest in the Safety Net
	End        mail.Time `cbor:"6,keyasint,omitempty"` // exclusive upper bound on delivery time; zero means now
	ResubmitTo string    `cbor:"7,keyasint,omitempty"` // send to this mailbox instead of the original recipients
	// Unresponsive names a member not to wait for. Other members resubmit its
	// mail instead.
	Unresponsive    string `cbor:"8,keyasint,omitempty"`
	Correlation     string `cbor:"9,keyasint,omitempty"`  // free-form label for finding the request later
	Rate            int    `cbor:"10,keyasint,omitempty"` // messages per second; if zero, only resubmit-rate applies
	AllowDuplicates bool   `cbor:"11,keyasint,omitempty"` // deliver even if the mailbox already has the message
	Reason          string `cbor:"12,keyasint,omitempty"`
	By              string `cbor:"13,keyasint,omitempty"`
	IdempotencyKey  string `cbor:"14,keyasint,omitempty"` // prevents a retry from creating a second request
	// OwnMail selects only mail that the mailbox in Recipients itself received.
	// It's set for helpdesk requests.
	OwnMail bool      `cbor:"15,keyasint,omitempty"`
	Bounced bool      `cbor:"16,keyasint,omitempty"` // select bounced mail instead of delivered mail
	IDs     []mail.ID `cbor:"17,keyasint,omitempty"` // queue IDs
	// Unrestored, if nonzero, is the ID of a request created by a failover or
	// other activation. It selects only the mail that request failed to
	// restore.
	Unrestored uint64 `cbor:"18,keyasint,omitempty"`

	// Relay selects relayed mail. It only needs Start, IDs or MessageID besides.
	Relay tables.RelayFilter `cbor:"19,keyasint,omitempty" format:"2"`
}

// Advance processes the next batch of a resubmit request. The leader proposes
// one batch at a time, so that a large request doesn't delay new mail.
type Advance struct {
	Request uint64 `cbor:"1,keyasint"`
	Rows    int    `cbor:"2,keyasint"` // maximum number of deliveries to examine
	// Unresponsive lists the members that aren't responding to the leader. A
	// dead member can still be marked as up in the state for half a minute.
	Unresponsive []mail.MemberID `cbor:"3,keyasint,omitempty"`
	Skip         *Skip           `cbor:"4,keyasint,omitempty" format:"2"`
}

// Skip is a stretch of a request's scan in which the leader found no match, so
// that the members needn't read it. From and To are values of the request's
// Cursor, and the skip is ignored unless that's still From.
type Skip struct {
	From  []byte `cbor:"1,keyasint,omitempty" format:"2"`
	To    []byte `cbor:"2,keyasint,omitempty" format:"2"`
	IsEnd bool   `cbor:"3,keyasint,omitempty" format:"2"` // the scan has nothing left after To
}

// RequestChange suspends, resumes or cancels a resubmit request. It also
// applies to the request's shadow requests.
type RequestChange struct {
	Op      ops.Op `cbor:"1,keyasint"` // suspend, resume or cancel
	Request uint64 `cbor:"2,keyasint"`
	// ByBackPressure is set if the command comes from automatic overload
	// protection, which only resumes requests that it suspended itself.
	ByBackPressure bool   `cbor:"3,keyasint,omitempty"`
	Reason         string `cbor:"4,keyasint,omitempty"`
	By             string `cbor:"5,keyasint,omitempty"`
	// Dismiss makes a cancellation also give up on any mail that the request
	// failed to restore to its mailbox. That clears the warning about the mail,
	// and lets it expire from the Safety Net.
	Dismiss bool `cbor:"6,keyasint,omitempty"`
}

// Purge deletes finished messages from the Safety Net before their hold time is
// up, at an administrator's request.
type Purge struct {
	IDs []mail.ID `cbor:"1,keyasint"`
}
