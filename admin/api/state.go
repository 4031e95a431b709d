package api

import "slices"

// State is the state of a message or recipient, as shown to administrators.
// They share a type because the "state" filter accepts both.
type State string

// Message states. Every message is in exactly one of these.
const (
	StateReady     State = "ready"               // a delivery attempt is due
	StateDeferred  State = "deferred"            // every pending recipient has been attempted and is awaiting a retry
	StateSuspended State = "suspended"           // suspended by an administrator or quarantined by a milter
	StatePoison    State = "poison"              // caused two internal errors in a row, and needs an administrator
	StateWaiting   State = "waiting-for-content" // no running member has the content
	StateExpanding State = "expanding"           // a large group is being expanded
	StateSafetyNet State = "safety-net"          // finished for all recipients, and retained for resubmission
)

// Protection states, which indicate missing redundancy. A message can have
// these in addition to its main state. "Active" means that it's still queued.
const (
	StateNoShadow   State = "without-shadow" // active, with no second member (shadow server) to take over delivery
	StateFewHolders State = "few-holders"    // active, and stored on too few members when it was accepted
	StateLost       State = "content-lost"   // no member has the content
)

// StateUnrouted selects messages with pending recipients that no longer have a
// destination in the directory of recipients.
const StateUnrouted State = "unrouted"

// Filter values that match multiple states.
const (
	StateActive State = "active" // every message state except StateSafetyNet
	StateAll    State = "all"
)

// Recipient states.
const (
	StatePending   State = "pending"
	StateDelivered State = "delivered" // delivered to a mailbox
	StateRelayed   State = "relayed"   // sent to a next hop
	StateFailed    State = "failed"    // failed permanently
	StateExpired   State = "expired"   // deferred for too long
	StateDeleted   State = "deleted"   // deleted by an administrator
	// StateUndelivered means that a resubmission failed permanently. The
	// message isn't bounced, and can be resubmitted again.
	StateUndelivered State = "undelivered"
	StateRedirected  State = "redirected" // replaced by another recipient
	StateRejected    State = "rejected"   // never accepted; only appears in message tracking
)

var (
	messageStates    = []State{StateReady, StateDeferred, StateSuspended, StatePoison, StateWaiting, StateExpanding, StateSafetyNet}
	collectiveStates = []State{StateActive, StateAll}
	protectionStates = []State{StateNoShadow, StateFewHolders, StateLost}
	recipientStates  = []State{
		StateUnrouted, StatePending, StateDelivered, StateRelayed,
		StateFailed, StateExpired, StateDeleted, StateUndelivered, StateRedirected, StateRejected,
	}
)

// IsStoredWithRecipient reports whether s is one of the recipient states from
// [StatePending] to [StateRejected]. That excludes [StateUnrouted], which is
// computed.
func (s State) IsStoredWithRecipient() bool {
	return s != StateUnrouted && slices.Contains(recipientStates, s)
}
