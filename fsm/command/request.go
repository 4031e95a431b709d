package command

import (
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// RequestAdd creates a resubmit request. At least one of Database, Recipient, Sender and
// MessageID is required. A delivery matches if it has all the given properties.
type RequestAdd struct {
	Database       string    `cbor:"1,keyasint,omitempty"`
	Recipient      string    `cbor:"2,keyasint,omitempty"`
	Sender         string    `cbor:"3,keyasint,omitempty"`
	MessageID      string    `cbor:"4,keyasint,omitempty"`
	Start          mail.Time `cbor:"5,keyasint,omitempty"` // delivery time; zero: the oldest in the Safety Net
	End            mail.Time `cbor:"6,keyasint,omitempty"` // zero: now
	ResubmitTo     string    `cbor:"7,keyasint,omitempty"`
	Unresponsive   string    `cbor:"8,keyasint,omitempty"` // name of a member not to wait for
	Correlation    string    `cbor:"9,keyasint,omitempty"`
	Rate           int       `cbor:"10,keyasint,omitempty"` // messages per second; zero: only the parameter limits it
	Again          bool      `cbor:"11,keyasint,omitempty"`
	Reason         string    `cbor:"12,keyasint,omitempty"`
	By             string    `cbor:"13,keyasint,omitempty"`
	IdempotencyKey string    `cbor:"14,keyasint,omitempty"` // idempotency key: a repeated command creates no second request
}

// Advance does the next piece of work of a resubmit request, including that of its
// shadow requests.
type Advance struct {
	Request uint64 `cbor:"1,keyasint"`
	Rows    int    `cbor:"2,keyasint"` // deliveries to look at, at most
}

// RequestChange suspends, resumes or cancels a request and its shadow requests.
type RequestChange struct {
	Op             ops.Op `cbor:"1,keyasint"` // suspend, resume, cancel
	Request        uint64 `cbor:"2,keyasint"`
	ByBackPressure bool   `cbor:"3,keyasint,omitempty"` // ordered by back pressure, which resumes only requests that it has suspended
	Reason         string `cbor:"4,keyasint,omitempty"`
	By             string `cbor:"5,keyasint,omitempty"`
}
