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
	StateWaiting   State = "waiting-for-content" // delivery is blocked because no running member has the content
	StateExpanding State = "expanding"           // a large group is being expanded
	StateSafetyNet State = "safety-net"          // finished for all recipients, and retained for resubmission
)

// Protection states, which indicate missing redundancy. A message can have
// these in addition to its main state. "Active" means that it's still queued.
const (
	StateNoShadow        State = "without-shadow"   // active, with no second member (shadow server) to take over delivery
	StateUnderReplicated State = "under-replicated" // active, and stored on too few members when it was accepted
	StateLost            State = "content-lost"     // the content was declared lost, and no member has found it since
)

// StateUnrouted selects messages with pending recipients that no longer have a
// destination in the directory of recipients.
const StateUnrouted State = "unrouted"

// Filter values that match multiple states.
const (
	StateActive State = "active" // every message state except StateSafetyNet
	StateAll    State = "all"
)

// Recipient states. As filter values, they select the messages that have a
// recipient in that state.
const (
	StatePending   State = "pending"
	StateDelivered State = "delivered" // delivered to a mailbox
	StateRelayed   State = "relayed"   // sent to a next hop
	StateFailed    State = "failed"    // failed permanently
	StateExpired   State = "expired"   // deferred for too long
	StateDeleted   State = "deleted"   // deleted by an administrator
	// StateResubmitFailed means that a resubmission (a repeat delivery from the
	// Safety Net) failed permanently. The message isn't bounced, and can be
	// resubmitted again.
	StateResubmitFailed State = "resubmit-failed"
	StateRedirected     State = "redirected" // replaced by another recipient
	StateRejected       State = "rejected"   // never accepted; only appears in message tracking
)

// Together, these are the valid values for the "state" filter; see [States].
var (
	messageStates    = []State{StateReady, StateDeferred, StateSuspended, StatePoison, StateWaiting, StateExpanding, StateSafetyNet}
	collectiveStates = []State{StateActive, StateAll}
	protectionStates = []State{StateNoShadow, StateUnderReplicated, StateLost}
	recipientStates  = []State{
		StateUnrouted, StatePending, StateDelivered, StateRelayed,
		StateFailed, StateExpired, StateDeleted, StateResubmitFailed, StateRedirected, StateRejected,
	}
)

// IsStoredWithRecipient reports whether s is one of the recipient states from
// [StatePending] to [StateRejected], which message tracking can look up in its
// index. That excludes [StateUnrouted], because such a recipient's stored state
// is pending.
func (s State) IsStoredWithRecipient() bool {
	return s != StateUnrouted && slices.Contains(recipientStates, s)
}
