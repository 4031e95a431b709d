package api

// State is the state of a message or of a recipient. A filter can select by both.
type State string

// The states of messages. Each message is in one of them.
const (
	StateReady     State = "ready"               // a delivery attempt is due
	StateDeferred  State = "deferred"            // all pending recipients were tried, and wait for their next attempt
	StateSuspended State = "suspended"           // by an administrator, or by a milter (quarantine)
	StatePoison    State = "poison"              // caused internal errors twice in a row, and waits for an administrator
	StateWaiting   State = "waiting-for-content" // no running member has the content
	StateExpanding State = "expanding"           // the members of a large group are being added
	StateSafetyNet State = "safety-net"          // finished for all recipients
)

// Missing protection of messages, in addition to their state.
const (
	StateNoShadow State = "without-shadow" // active, and without a shadow server
	StateFewer    State = "fewer-copies"   // active, and accepted with its content on fewer members than a majority
	StateLost     State = "content-lost"   // no member has the content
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
	StateDelivered   State = "delivered"
	StateRelayed     State = "relayed"
	StateFailed      State = "failed"
	StateExpired     State = "expired"
	StateDeleted     State = "deleted"
	StateUndelivered State = "undelivered"
	StateRedirected  State = "redirected"
	StateRejected    State = "rejected" // only in message tracking: the message was never accepted
)

var (
	messageStates    = []State{StateReady, StateDeferred, StateSuspended, StatePoison, StateWaiting, StateExpanding, StateSafetyNet}
	collectiveStates = []State{StateActive, StateAll}
	protectionStates = []State{StateNoShadow, StateFewer, StateLost}
	recipientStates  = []State{
		StateUnrouted, StatePending, StateDelivered, StateRelayed,
		StateFailed, StateExpired, StateDeleted, StateUndelivered, StateRedirected,
	}
)
