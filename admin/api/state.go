package api

import "slices"

// State is the state of a message or of a recipient, as administrators see it. Both share one type, because the
// filter "state" selects by both.
type State string

// The states of messages. Each message is in one of them.
const (
	StateReady     State = "ready"               // a delivery attempt is due
	StateDeferred  State = "deferred"            // all pending recipients were tried, and wait for their next attempt
	StateSuspended State = "suspended"           // by an administrator, or by a milter (quarantine)
	StatePoison    State = "poison"              // caused internal errors twice in a row, and waits for an administrator
	StateWaiting   State = "waiting-for-content" // no running member has the content
	StateExpanding State = "expanding"           // the members of a large group are being added
	StateSafetyNet State = "safety-net"          // finished for all recipients, and kept so that it can be sent again
)

// Missing protection of messages, in addition to their state.
const (
	StateNoShadow   State = "without-shadow" // active, and no second member stands by to deliver it
	StateFewHolders State = "few-holders"    // active, and accepted with its content on too few members
	StateLost       State = "content-lost"   // no member has the content
)

// StateUnrouted selects messages with pending recipients for which the directory has no
// destination any more.
const StateUnrouted State = "unrouted"

// The states that stand for several others in a filter.
const (
	StateActive State = "active" // all states of messages except StateSafetyNet
	StateAll    State = "all"
)

// The states of recipients.
const (
	StatePending     State = "pending"
	StateDelivered   State = "delivered"   // to a mailbox
	StateRelayed     State = "relayed"     // to a next hop
	StateFailed      State = "failed"      // permanently
	StateExpired     State = "expired"     // it was deferred for too long
	StateDeleted     State = "deleted"     // by an administrator
	StateUndelivered State = "undelivered" // a resubmission failed permanently
	StateRedirected  State = "redirected"  // another recipient has replaced it
	StateRejected    State = "rejected"    // only in message tracking: the message was never accepted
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

// IsOutcome reports whether the state is one that is stored for a recipient.
func (s State) IsOutcome() bool { return s != StateUnrouted && slices.Contains(recipientStates, s) }
