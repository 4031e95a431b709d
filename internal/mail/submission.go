package mail

// This file describes a received message in the form in which it goes into the Raft log: see Submission. The content is
// not in the log. The members store it first, and the log entry only refers to them.

// Content identifies the bytes of a message as received, without the dots that SMTP adds.
type Content struct {
	ID   ContentID `cbor:"1,keyasint,omitzero"`
	Size int64     `cbor:"2,keyasint"` // bytes
	Sum  uint64    `cbor:"3,keyasint"` // XXH64 of all bytes, seed 0
	// NotAfter is the deadline for the log entry that accepts the message. A later entry is refused, so
	// after this time a member can safely delete content to which no message refers.
	NotAfter Time `cbor:"4,keyasint,omitempty"`
}

// Envelope contains the parameters of MAIL and RCPT (RFC 5321 §2.3.1).
type Envelope struct {
	ReversePath string   `cbor:"1,keyasint,omitempty"` // address without brackets; empty: the null reverse-path
	Recipients  []string `cbor:"2,keyasint"`           // addresses without brackets, see Address.String
	EightBit    bool     `cbor:"3,keyasint,omitempty"` // BODY=8BITMIME (RFC 6152)
	UTF8        bool     `cbor:"4,keyasint,omitempty"` // SMTPUTF8 (RFC 6531)

	// Relay means that the client may send to recipients in other domains. Without it, such
	// recipients fail, even if they were accepted by mistake.
	Relay bool `cbor:"5,keyasint,omitempty"`

	EnvelopeID string      `cbor:"6,keyasint,omitempty"` // ENVID decoded (RFC 3461 §4.4); may be empty
	Return     Return      `cbor:"7,keyasint,omitempty"` // RET
	DSNParams  []DSNParams `cbor:"8,keyasint,omitempty"` // for each of Recipients; empty if no RCPT had parameters
}

// DSNParamsOf returns the parameters of the n-th recipient.
func (e *Envelope) DSNParamsOf(n int) DSNParams {
	if n < 0 || n >= len(e.DSNParams) {
		return DSNParams{}
	}
	return e.DSNParams[n]
}

// Trace describes how a message was received. It becomes the Received field, which is added at
// delivery, because the queue id is not known before.
type Trace struct {
	Helo     string `cbor:"1,keyasint,omitempty"` // name in HELO or EHLO
	Name     string `cbor:"2,keyasint,omitempty"` // verified host name of the client; may be empty
	Address  string `cbor:"3,keyasint,omitempty"` // client address, "192.0.2.1" or "IPv6:…"
	By       string `cbor:"4,keyasint,omitempty"` // host name of the member that accepted it
	Protocol string `cbor:"5,keyasint,omitempty"` // SMTP, ESMTP, ESMTPS, UTF8SMTP, … (RFC 3848, 6531)
	Session  string `cbor:"6,keyasint,omitempty"` // session id, as in the logs

	// User is the authenticated user, or the name in the client certificate that permits
	// relaying. It is for logs and commands, and not in the Received field.
	User string `cbor:"7,keyasint,omitempty"`
	// Client is charged for the disk space of the message. It is zero for our own notices.
	Client Client `cbor:"8,keyasint,omitzero"`

	Forwarded Forwarded `cbor:"9,keyasint,omitzero"`
}

// Forwarded has the client and the queue ID that a mail server in a relay network has sent by XFORWARD. It gives no rights.
type Forwarded struct {
	Address string `cbor:"1,keyasint,omitempty"` // of that server's client, like Trace.Address
	ID      string `cbor:"2,keyasint,omitempty"` // queue ID on that server
}

// Fields are the header fields that commands and logs show, as found in the content. Each is cut
// to 998 bytes. The subject is decoded.
type Fields struct {
	MessageID string `cbor:"1,keyasint,omitempty"` // with angle brackets
	Date      string `cbor:"2,keyasint,omitempty"`
	Subject   string `cbor:"3,keyasint,omitempty"`
}

// Submission is a message that the queue is asked to accept: mail from a client in an Accept command, or
// a notice to a sender in an AttemptResult.
type Submission struct {
	Content  Content    `cbor:"1,keyasint"`
	Envelope Envelope   `cbor:"2,keyasint"`
	Trace    Trace      `cbor:"3,keyasint"`
	Fields   Fields     `cbor:"4,keyasint"`
	Primary  MemberID   `cbor:"5,keyasint"` // the member that will deliver the message
	Holders  []MemberID `cbor:"6,keyasint"` // members that have confirmed the synced content

	Overlay *Overlay `cbor:"7,keyasint,omitempty"` // corrections of the header

	// Results of mail filters:
	Quarantine string   `cbor:"8,keyasint,omitempty"` // reason why the message is accepted, but suspended
	Filtered   []string `cbor:"9,keyasint,omitempty"` // descriptions for the history of the message
}
