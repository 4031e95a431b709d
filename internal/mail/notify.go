package mail

import (
	"slices"
	"strings"
)

// This file defines the SMTP parameters that let a sender control delivery
// status notifications (DSNs, RFC 3461). They're stored with the message, since
// a DSN may not be due until days later.

// Notify is the value of the NOTIFY parameter: the set of events for which the
// sender wants a DSN (RFC 3461 §4.1). Zero selects the default; see Wants. The
// values are persisted and must not change.
type Notify uint8

// NOTIFY keywords.
const (
	NotifyNever Notify = 1 << iota // can't be combined with the others
	NotifySuccess
	NotifyFailure
	NotifyDelay
)

// notifyNames[i] is the keyword for the bit 1<<i.
var notifyNames = []string{"NEVER", "SUCCESS", "FAILURE", "DELAY"}

// ParseNotify parses the keywords of a NOTIFY parameter, ignoring case. It
// returns false if there are none, if one is unknown or repeated, or if NEVER
// is combined with another.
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

// Keywords returns the keywords in n, in a fixed order.
func (n Notify) Keywords() []string {
	var words []string
	for i, name := range notifyNames {
		if n&(1<<i) != 0 {
			words = append(words, name)
		}
	}
	return words
}

// String returns the NOTIFY parameter's value, or "" if the sender didn't specify one.
func (n Notify) String() string { return strings.Join(n.Keywords(), ",") }

// MarshalText implements encoding.TextMarshaler.
func (n Notify) MarshalText() ([]byte, error) { return []byte(n.String()), nil }

// Wants reports whether the sender wants a DSN for event. The default is to
// report failures and delays (RFC 3461 §4.1).
func (n Notify) Wants(event Notify) bool {
	if n == 0 {
		n = NotifyFailure | NotifyDelay
	}
	return n&event != 0
}

// WithoutSuccess returns the NOTIFY value to use for the members of an expanded
// group. The sender gets a single success DSN for the group, rather than one
// per member (RFC 3461 §5.2.7.3 (c)).
func (n Notify) WithoutSuccess() Notify {
	if n == NotifySuccess {
		return NotifyNever
	}
	return n &^ NotifySuccess
}

// Return is the value of the RET parameter, which selects how much of the
// original message a bounce includes (RFC 3461 §4.3). The values are persisted
// and must not change.
type Return uint8

// RET values.
const (
	ReturnDefault Return = 0
	ReturnFull    Return = 1
	ReturnHeaders Return = 2
)

var returnNames = map[Return]string{ReturnFull: "FULL", ReturnHeaders: "HDRS"}

// String returns the RET parameter's value, or "" if the sender didn't specify one.
func (r Return) String() string { return returnNames[r] }

// MarshalText implements encoding.TextMarshaler.
func (r Return) MarshalText() ([]byte, error) { return []byte(r.String()), nil }

// Maximum lengths of the ENVID and ORCPT parameters, in bytes as sent in the
// command (RFC 3461 §4.4 and §4.2).
const (
	MaxENVID = 100
	MaxORCPT = 500
)

// DSNParams holds a recipient's NOTIFY and ORCPT parameters (RFC 3461 §4.1 and §4.2).
type DSNParams struct {
	Notify Notify `cbor:"1,keyasint,omitempty"`
	ORCPT  string `cbor:"2,keyasint,omitempty"` // decoded ORCPT, including the address type: "rfc822;bob@example.org"
}

// IsZero reports whether both parameters are unset.
func (p DSNParams) IsZero() bool { return p == DSNParams{} }
