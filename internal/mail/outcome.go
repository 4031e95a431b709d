package mail

// This file defines the results of a delivery attempt. The member that made the
// attempt commits an AttemptResult to the Raft log, so that every member knows
// which recipients are finished.
//
// Three Outcome fields are easily confused:
//
//   - Uncertain: the final reply was lost, so we don't know whether the message
//     arrived. A retry may deliver it twice.
//   - Doubt: the server rejected the recipient, but we don't trust the
//     rejection yet, so we defer instead of bouncing.
//   - Duplicate: the delivery counts as successful, but the mailbox already had
//     the message.

// Result is the status of one recipient after a delivery attempt. The values
// are persisted and must not change.
type Result uint8

// Delivery results.
const (
	Delivered Result = 1 // accepted by a mailbox server
	Relayed   Result = 2 // accepted by another mail system
	Deferred  Result = 3 // will be retried
	Failed    Result = 4 // failed permanently
	Expired   Result = 5 // still undelivered after message-expiration-timeout
)

var resultNames = map[Result]string{
	Delivered: "delivered",
	Relayed:   "relayed",
	Deferred:  "deferred",
	Failed:    "failed",
	Expired:   "expired",
}

// String returns the result's name in lowercase.
func (r Result) String() string { return resultNames[r] }

// MarshalText implements encoding.TextMarshaler.
func (r Result) MarshalText() ([]byte, error) { return []byte(r.String()), nil }

// Final reports whether the recipient is finished and won't be retried.
func (r Result) Final() bool { return r != Deferred }

// IsSuccess reports whether a mailbox server or next hop accepted the message.
func (r Result) IsSuccess() bool { return r == Delivered || r == Relayed }

// IsFailure reports whether the recipient failed permanently or expired.
func (r Result) IsFailure() bool { return r == Failed || r == Expired }

// Outcome describes a delivery attempt for one recipient.
type Outcome struct {
	Recipient int    `cbor:"1,keyasint"` // index into the message's recipients
	Result    Result `cbor:"2,keyasint"`
	Reply     Reply  `cbor:"3,keyasint"`           // the server's last reply, or one generated locally
	Remote    string `cbor:"4,keyasint,omitempty"` // name and address of the server that replied, or a Maildir
	Copy      string `cbor:"5,keyasint,omitempty"` // the database copy (mailbox server) that was tried
	// Activation is the mailbox database's activation number when the attempt
	// started. The number increases with every failover or switchover to
	// another copy of the database.
	Activation uint64 `cbor:"6,keyasint,omitempty"`
	Next       Time   `cbor:"7,keyasint,omitempty"` // when to retry, if deferred
	Duplicate  bool   `cbor:"8,keyasint,omitempty"` // delivered, but the mailbox already had the message
	Took       int64  `cbor:"9,keyasint,omitempty"` // duration of the attempt, in milliseconds

	// NotifiesSender is set if the receiving server will send the success DSN,
	// so we don't have to.
	NotifiesSender bool `cbor:"10,keyasint,omitempty"`
	// TLS is the connection's protocol version and cipher suite, such as
	// "TLSv1.3 TLS_AES_128_GCM_SHA256", or "no TLS: " followed by the reason.
	// It's empty for a Maildir or if no connection was made.
	TLS string `cbor:"11,keyasint,omitempty"`
	// Uncertain is set if we sent the whole message but got no reply, so it may
	// have been delivered.
	Uncertain bool `cbor:"12,keyasint,omitempty"`
	// Queue is the destination that was tried, such as "db/DB1". The recipient
	// may have been rerouted since the attempt started.
	Queue QueueKey `cbor:"13,keyasint,omitempty"`
	// ConfirmedMissing is set if we searched the mailbox before this delivery, to avoid
	// creating a duplicate, and the message wasn't there. For a redelivered
	// message, that confirms that the mailbox needed it.
	ConfirmedMissing bool `cbor:"14,keyasint,omitempty"`
	// Doubt is set if the recipient was deferred because we don't trust the
	// server's rejection.
	Doubt Doubt `cbor:"15,keyasint,omitempty"`
	// Encrypted is set if the connection to Remote used TLS.
	Encrypted bool `cbor:"16,keyasint,omitempty"`
	// Held is set if the next hop rejected the recipient, but we didn't bounce it
	// because of that. Result is then Deferred or Expired.
	Held bool `cbor:"17,keyasint,omitempty"`
	// Blame is set if a smart host's rejection may apply to all our mail.
	Blame Blame `cbor:"18,keyasint,omitempty"`
	// ViaFallback is set if the attempt went to the fallback of Queue's next hop.
	ViaFallback bool `cbor:"19,keyasint,omitempty"`
	// RejectsAddress is set if the recipient failed because its mailbox is unknown
	// or disabled or, for one of our DSNs, full.
	RejectsAddress bool `cbor:"20,keyasint,omitempty" format:"2"`
}

// Blame says how strongly a smart host's rejection suggests that it's refusing
// our account. The values are stored, so they must never change.
type Blame uint8

// Values of Blame. Zero means that the outcome suggests nothing of the kind.
const (
	BlameUnclear Blame = 1 // the reply could also mean that the recipient is unknown
	BlameAccount Blame = 2 // the reply isn't about the recipient
)

// Doubt records why a rejected recipient hasn't been bounced yet. A server
// whose user database is down may reject valid users. So when a server rejects
// a recipient as unknown, we ask it again in a callout, which checks the
// address without sending a message. We retry the message while the rejection
// is in doubt. Servers found through MX records aren't checked. Package
// deliver/callout decides when to stop retrying and bounce.
//
// The Doubt is stored with the recipient so that it's available to the next
// attempt, even if another member makes it. The zero value means there's no
// doubt.
type Doubt struct {
	// Since is set while we can't tell whether the recipient exists: either the
	// callout was inconclusive, or the server now rejects a recipient that it
	// used to accept. It's the time of the first rejection in that series.
	Since Time `cbor:"1,keyasint,omitempty"`
	// RecipientExists is set if the server rejected the message, but then
	// accepted the recipient in the callout. The server's user database may
	// have just recovered, so we retry. If the next attempt ends the same way,
	// the database isn't the cause, and the message bounces.
	RecipientExists bool `cbor:"2,keyasint,omitempty"`
}

// AttemptResult reports one attempt to deliver a message.
type AttemptResult struct {
	ID       ID        `cbor:"1,keyasint"`
	Outcomes []Outcome `cbor:"2,keyasint"`
	// Bounce is the DSN for failed and expired recipients. It's committed
	// atomically with Outcomes, so a recipient can't fail without its bounce
	// being queued.
	Bounce *Submission `cbor:"3,keyasint,omitempty"`

	// Notified lists the successes, delays and group expansions whose DSNs this
	// attempt has dealt with, and StatusDSN is the message that reports them to
	// the sender. If StatusDSN is nil, no DSN could be generated or sent, and
	// the events are marked as handled anyway.
	Notified  []DSNEvent  `cbor:"4,keyasint,omitempty"`
	StatusDSN *Submission `cbor:"5,keyasint,omitempty"`

	Fault *Fault `cbor:"6,keyasint,omitempty"` // set if the attempt ended in a crash or internal error
}

// DSNEvent is a successful delivery, delay or group expansion that must be
// reported to the sender. An expansion refers to the envelope because a group's
// members replace it in the message's recipients.
type DSNEvent struct {
	// Recipient is an index into the message's recipients, or into the
	// envelope's for an expansion.
	Recipient int    `cbor:"1,keyasint,omitempty"`
	Event     Notify `cbor:"2,keyasint,omitempty"` // NotifySuccess, NotifyDelay, or 0 for an expansion
}

// Fault describes a member crash or internal error that may have been caused by
// trying to deliver a message. A message that causes repeated faults is
// suspended as a poison message, so that it can't keep crashing members.
type Fault struct {
	Count int    `cbor:"1,keyasint"` // consecutive attempts that ended this way, including this one
	Text  string `cbor:"2,keyasint"`
}
