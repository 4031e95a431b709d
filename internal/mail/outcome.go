package mail

// This file describes what a delivery attempt has achieved. The member (server of the cluster) that has made
// the attempt puts an AttemptResult into the Raft log, so that all members know which recipients are done.
//
// Three fields of an Outcome sound alike, but answer different questions:
//
//   - Uncertain: did the message arrive? The reply to it was lost, so a retry may deliver it twice.
//   - Doubt: is a refusal final? The server has refused, but the recipient is deferred instead of bounced.
//   - Duplicate: was the delivery needed? It counts as done, but the mailbox had the message before.
//
// The activation of a database is a number that rises whenever another copy becomes the active one.

// Result is the result of an attempt to deliver to one recipient. The numbers are stored, so
// they must not change.
type Result uint8

// The results.
const (
	Delivered Result = 1 // to a mailbox server
	Relayed   Result = 2 // to another mail system
	Deferred  Result = 3 // will be tried again
	Failed    Result = 4 // for good
	Expired   Result = 5 // failed, because message-expiration-timeout has passed
)

var resultNames = map[Result]string{
	Delivered: "delivered",
	Relayed:   "relayed",
	Deferred:  "deferred",
	Failed:    "failed",
	Expired:   "expired",
}

// String returns the result in lower case.
func (r Result) String() string { return resultNames[r] }

// MarshalText implements encoding.TextMarshaler.
func (r Result) MarshalText() ([]byte, error) { return []byte(r.String()), nil }

// Final reports whether the recipient will not be tried again.
func (r Result) Final() bool { return r != Deferred }

// IsSuccess reports whether a mailbox or the next hop has taken the message.
func (r Result) IsSuccess() bool { return r == Delivered || r == Relayed }

// IsFailure reports whether delivery was given up.
func (r Result) IsFailure() bool { return r == Failed || r == Expired }

// Outcome is the result of one attempt for one recipient.
type Outcome struct {
	Recipient  int    `cbor:"1,keyasint"` // position in the message
	Result     Result `cbor:"2,keyasint"`
	Reply      Reply  `cbor:"3,keyasint"`           // last reply of the server, or of this member
	Remote     string `cbor:"4,keyasint,omitempty"` // the server that has replied, with its address, or a Maildir
	Copy       string `cbor:"5,keyasint,omitempty"` // the copy of the mailbox database, that is, one of its servers
	Activation uint64 `cbor:"6,keyasint,omitempty"` // of that copy when the attempt began; rises with each failover
	Next       Time   `cbor:"7,keyasint,omitempty"` // of a deferred recipient: time of the next attempt
	Duplicate  bool   `cbor:"8,keyasint,omitempty"` // delivered, but the mailbox already had the message
	Took       int64  `cbor:"9,keyasint,omitempty"` // duration of the attempt in milliseconds

	// NotifiesSender means that the server notifies the sender of the success.
	NotifiesSender bool `cbor:"10,keyasint,omitempty"`
	// TLS has version and cipher suite of the connection to Remote, such as "TLSv1.3
	// TLS_AES_128_GCM_SHA256", or "no TLS: " and the reason. It is empty for a Maildir, and if
	// there was no connection.
	TLS string `cbor:"11,keyasint,omitempty"`
	// Uncertain means that the server did not reply after the whole message was sent, so the
	// recipient may already have it.
	Uncertain bool `cbor:"12,keyasint,omitempty"`
	// Queue is the destination of the attempt, such as "db/DB1". The recipient may have got
	// another destination since the attempt began.
	Queue QueueKey `cbor:"13,keyasint,omitempty"`
	// Missing means that the mailbox was searched for the message before this delivery, and did not have it.
	Missing bool `cbor:"14,keyasint,omitempty"`
	// Doubt is set if the recipient is deferred because its refusal is not certain.
	Doubt Doubt `cbor:"15,keyasint,omitempty"`
	// Encrypted means that the connection to Remote used TLS.
	Encrypted bool `cbor:"16,keyasint,omitempty"`
}

// Doubt describes why a server's refusal of a recipient does not cause a bounce yet. It is stored with the
// recipient, so that the next attempt knows it, even if another member makes that attempt. The zero value means
// that there is no doubt.
type Doubt struct {
	// Since is the time of the first in a series of refusals that left open whether the recipient exists.
	Since Time `cbor:"1,keyasint,omitempty"`
	// RecipientExists means that the server has accepted the recipient right after it refused the message.
	RecipientExists bool `cbor:"2,keyasint,omitempty"`
}

// AttemptResult contains the results of one attempt to deliver a message.
type AttemptResult struct {
	ID       ID        `cbor:"1,keyasint"`
	Outcomes []Outcome `cbor:"2,keyasint"`
	// DSN is the notice to the sender about failed and expired recipients. It is accepted together with the
	// outcomes or not at all, so that no recipient fails without its notice.
	DSN *Submission `cbor:"3,keyasint,omitempty"`

	// Notified lists the other events, such as delays, about which the sender no longer has to be notified.
	// Notice is the message about these events. It is nil if no notice can be written or sent.
	Notified []NoticeEvent `cbor:"4,keyasint,omitempty"`
	Notice   *Submission   `cbor:"5,keyasint,omitempty"`

	Fault *Fault `cbor:"6,keyasint,omitempty"` // set if the attempt ended in a fault
}

// NoticeEvent is an event about which the sender must be notified.
type NoticeEvent struct {
	Recipient int    `cbor:"1,keyasint,omitempty"` // position in the message; for an expansion, in the envelope
	Event     Notify `cbor:"2,keyasint,omitempty"` // success or delay; 0: the expansion of a group
}

// Fault is a crash of the member, or an internal error, that an attempt to deliver a message
// may have caused.
type Fault struct {
	Count int    `cbor:"1,keyasint"` // attempts in a row that ended in a fault, with this one
	Text  string `cbor:"2,keyasint"`
}
