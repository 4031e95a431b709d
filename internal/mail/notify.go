package mail

import (
	"slices"
	"strings"
)

// This file has the SMTP parameters with which a sender controls delivery status notifications (DSN,
// RFC 3461). They are stored with the message, because a notification may be due days later.

// Notify is a set of events about which the sender wants to be notified (RFC 3461 §4.1). Zero
// means the defaults, see Wants. The numbers are stored, so they must not change.
type Notify uint8

// The events.
const (
	NotifyNever Notify = 1 << iota // must not be combined with other events
	NotifySuccess
	NotifyFailure
	NotifyDelay
)

var notifyNames = []string{"NEVER", "SUCCESS", "FAILURE", "DELAY"}

// ParseNotify parses the keywords of a NOTIFY parameter. It returns false if a keyword is unknown or
// repeated, or if NEVER is combined with another keyword.
func ParseNotify(words []string) (n Notify, ok bool) {
	for _, w := range words {
		i := slices.IndexFunc(notifyNames, func(name string) bool { return strings.EqualFold(w, name) })
		if i < 0 || n&(1<<i) != 0 {
			return 0, false
		}
		n |= 1 << i
	}
	return n, n != 0 && (n&NotifyNever == 0 || n == NotifyNever)
}

// Words returns the keywords of the set, in a fixed order.
func (n Notify) Words() []string {
	var words []string
	for i, name := range notifyNames {
		if n&(1<<i) != 0 {
			words = append(words, name)
		}
	}
	return words
}

// String returns the value of the parameter, or "" if the sender did not use it.
func (n Notify) String() string { return strings.Join(n.Words(), ",") }

// MarshalText implements encoding.TextMarshaler.
func (n Notify) MarshalText() ([]byte, error) { return []byte(n.String()), nil }

// Wants reports whether the sender wants to be notified about an event. The defaults are failure
// and delay (RFC 3461 §4.1).
func (n Notify) Wants(event Notify) bool {
	if n == 0 {
		n = NotifyFailure | NotifyDelay
	}
	return n&event != 0
}

// WithoutSuccess returns the set for the members of a group. The sender gets one notice about the
// group, and not one about the success of each member (RFC 3461 §5.2.7.3 (c)).
func (n Notify) WithoutSuccess() Notify {
	if n == NotifySuccess {
		return NotifyNever
	}
	return n &^ NotifySuccess
}

// Return is the part of the message that a notice of failure contains (RFC 3461 §4.3). The
// numbers are stored, so they must not change.
type Return uint8

// The values of RET.
const (
	ReturnDefault Return = 0
	ReturnFull    Return = 1
	ReturnHeaders Return = 2
)

var returnNames = map[Return]string{ReturnFull: "FULL", ReturnHeaders: "HDRS"}

// String returns the value of the parameter, or "" if the sender did not use it.
func (r Return) String() string { return returnNames[r] }

// MarshalText implements encoding.TextMarshaler.
func (r Return) MarshalText() ([]byte, error) { return []byte(r.String()), nil }

// Limits of RFC 3461 §4.2 and §4.4, in bytes as sent in the command.
const (
	EnvelopeIDMax = 100
	OriginalMax   = 500
)

// DSNParams contains the parameters NOTIFY and ORCPT of one recipient (RFC 3461 §4.1 and §4.2).
type DSNParams struct {
	Notify   Notify `cbor:"1,keyasint,omitempty"`
	Original string `cbor:"2,keyasint,omitempty"` // ORCPT decoded, with its type: "rfc822;bob@example.org"
}

// IsZero reports whether RCPT had neither parameter.
func (p DSNParams) IsZero() bool { return p == DSNParams{} }
