package command

import (
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// A resubmit request sends delivered mail again, for example after a mailbox server was restored from a
// backup. The mail comes from the Safety Net, where members keep it for a while after its delivery.
// Package safetynet applies these commands.

// RequestAdd creates a resubmit request. At least one of Database, Recipient, Sender,
// MessageID, IDs and Unrestored is required. A delivery matches if it has all the given properties.
type RequestAdd struct {
	Database       string    `cbor:"1,keyasint,omitempty"`
	Recipients     []string  `cbor:"2,keyasint,omitempty"`
	Sender         string    `cbor:"3,keyasint,omitempty"`
	MessageID      string    `cbor:"4,keyasint,omitempty"`
	Start          mail.Time `cbor:"5,keyasint,omitempty"`  // delivery time; zero: the oldest in the Safety Net
	End            mail.Time `cbor:"6,keyasint,omitempty"`  // the request selects deliveries before this time; zero means now
	ResubmitTo     string    `cbor:"7,keyasint,omitempty"`  // mailbox that gets the mail instead of its recipients
	Unresponsive   string    `cbor:"8,keyasint,omitempty"`  // name of a member not to wait for
	Correlation    string    `cbor:"9,keyasint,omitempty"`  // free text by which the operator finds the request
	Rate           int       `cbor:"10,keyasint,omitempty"` // messages per second; zero: only the parameter limits it
	Again          bool      `cbor:"11,keyasint,omitempty"` // store the mail even if the mailbox has it
	Reason         string    `cbor:"12,keyasint,omitempty"`
	By             string    `cbor:"13,keyasint,omitempty"`
	IdempotencyKey string    `cbor:"14,keyasint,omitempty"` // a repeated command with this key creates no second request
	OwnMail        bool      `cbor:"15,keyasint,omitempty"` // see tables.Request
	Returned       bool      `cbor:"16,keyasint,omitempty"` // select returned mail instead of delivered mail
	IDs            []mail.ID `cbor:"17,keyasint,omitempty"` // queue ids
	Unrestored     uint64    `cbor:"18,keyasint,omitempty"` // see tables.Request
}

// Advance does the next piece of work of a resubmit request. The leader proposes one after the other, so
// that a large request does not delay new mail.
type Advance struct {
	Request uint64 `cbor:"1,keyasint"`
	Rows    int    `cbor:"2,keyasint"` // the command looks at no more than this many deliveries
	// Silent lists the members that do not answer the leader. The state has a dead member as up for half a minute.
	Silent []mail.MemberID `cbor:"3,keyasint,omitempty"`
}

// RequestChange suspends, resumes or cancels a request, including its parts (shadow requests).
type RequestChange struct {
	Op      ops.Op `cbor:"1,keyasint"` // suspend, resume, cancel
	Request uint64 `cbor:"2,keyasint"`
	// ByBackPressure is set if the order comes from the automatic protection against overload, which resumes
	// only requests that it has suspended itself.
	ByBackPressure bool   `cbor:"3,keyasint,omitempty"`
	Reason         string `cbor:"4,keyasint,omitempty"`
	By             string `cbor:"5,keyasint,omitempty"`
	// Dismiss makes a cancellation also end the warning about unrestored mail, and release that mail.
	Dismiss bool `cbor:"6,keyasint,omitempty"`
}

// Purge is an operator's order to delete finished messages from the Safety Net before their hold time is over.
type Purge struct {
	IDs []mail.ID `cbor:"1,keyasint"`
}
