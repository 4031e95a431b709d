package mail

import "cmp"

// This file defines Submission, the form in which a received message is written
// to the Raft log. The message content isn't part of the log. The cluster's
// members store it first, and the log entry only records which of them have it.

// Content refers to a message's stored bytes, as received but with SMTP
// dot-stuffing removed.
type Content struct {
	ID   ContentID `cbor:"1,keyasint,omitzero"`
	Size int64     `cbor:"2,keyasint"` // in bytes
	Sum  uint64    `cbor:"3,keyasint"` // XXH64 checksum, with seed 0
	// NotAfter is the deadline for accepting the message. The state machine
	// rejects a log entry that tries to accept it any later. Once the deadline
	// has passed, a member can therefore safely delete content that no message
	// refers to.
	NotAfter Time `cbor:"4,keyasint,omitempty"`
}

// MaxAddedRecipients is how far mail filters may take an envelope past the
// client's recipient limit. Without this reserve, a sender could leave no room
// for an archive address.
const MaxAddedRecipients = 100

// Envelope holds the addresses and parameters from the MAIL and RCPT commands
// (RFC 5321 §2.3.1).
type Envelope struct {
	ReversePath string   `cbor:"1,keyasint,omitempty"` // sender, without angle brackets; empty for the null sender
	Recipients  []string `cbor:"2,keyasint"`           // formatted as by Address.String
	EightBit    bool     `cbor:"3,keyasint,omitempty"` // BODY=8BITMIME (RFC 6152)
	UTF8        bool     `cbor:"4,keyasint,omitempty"` // SMTPUTF8 (RFC 6531)

	// Relay is set if the client may send to domains that the cluster doesn't
	// handle. If it's false, such recipients fail when the message is routed,
	// even if they were accepted by mistake at RCPT time. One of our DSNs has it
	// set if it's for one of our own clients.
	Relay bool `cbor:"5,keyasint,omitempty"`

	EnvelopeID string      `cbor:"6,keyasint,omitempty"` // decoded ENVID (RFC 3461 §4.4); may be empty
	Return     Return      `cbor:"7,keyasint,omitempty"` // RET (RFC 3461 §4.3)
	DSNParams  []DSNParams `cbor:"8,keyasint,omitempty"` // parallel to Recipients; empty if no RCPT had parameters

	// RewrittenFrom is the sender that the client gave, if its listener's
	// rewrite-sender setting replaced it. Otherwise it's empty.
	RewrittenFrom string `cbor:"9,keyasint,omitempty"`
	// MayFold is set if the message has a line longer than MaxLineLength, and
	// was submitted by one of our own clients, so that we may change it.
	MayFold bool `cbor:"10,keyasint,omitempty"`
	// Author is the From address of submitted mail with the null sender, which
	// it stands in for when a sender route is chosen. It may be empty.
	Author string `cbor:"11,keyasint,omitempty" format:"2"`

	// Webhook is only set in an event, which is a DSN whose content is JSON. It
	// names the webhook that the event is posted to.
	Webhook string `cbor:"12,keyasint,omitempty" format:"2"`
	// IsUpdate is set in an event that reports a success or delay, and so may expire.
	IsUpdate bool `cbor:"13,keyasint,omitempty" format:"2"`
}

// MaxLineLength is the longest line that servers have to accept, in bytes and
// excluding the CRLF (RFC 5321 §4.5.3.1.6).
const MaxLineLength = 998

// OriginalSender returns the sender before any rewrite-sender setting replaced
// it, or "" for the null sender.
func (e *Envelope) OriginalSender() string { return cmp.Or(e.RewrittenFrom, e.ReversePath) }

// DSNParamsOf returns the DSN parameters for Recipients[n], or the zero value
// if there are none.
func (e *Envelope) DSNParamsOf(n int) DSNParams {
	if n < 0 || n >= len(e.DSNParams) {
		return DSNParams{}
	}
	return e.DSNParams[n]
}

// Trace records how a message was received. It's used to generate the Received
// header at delivery time, because the queue ID isn't yet known when the
// content is stored.
type Trace struct {
	Helo     string `cbor:"1,keyasint,omitempty"` // HELO or EHLO argument
	Name     string `cbor:"2,keyasint,omitempty"` // client's verified hostname; may be empty
	Address  string `cbor:"3,keyasint,omitempty"` // client's IP address, as "192.0.2.1" or "IPv6:…"
	By       string `cbor:"4,keyasint,omitempty"` // hostname of the accepting member
	Protocol string `cbor:"5,keyasint,omitempty"` // SMTP, ESMTP, ESMTPS, UTF8SMTP, … (RFC 3848, 6531)
	Session  string `cbor:"6,keyasint,omitempty"` // session ID, as shown in the logs

	// User is the authenticated username, or the name in the client certificate
	// that authorized relaying. It appears in logs and command output, but not
	// in the Received header.
	User string `cbor:"7,keyasint,omitempty"`
	// Client is who the message's disk space is charged to. It's zero for
	// bounces and other DSNs that we generate.
	Client Client `cbor:"8,keyasint,omitzero"`

	Forwarded Forwarded `cbor:"9,keyasint,omitzero"`

	// Application is the name of the client's declared application. Other
	// submitted mail has its lowercase login, or else its IP address.
	Application string `cbor:"10,keyasint,omitempty" format:"2"`
	// AuthorDomain is the normalized domain of the From address, if the client
	// was granted that address. Only such mail may get our DKIM signature.
	AuthorDomain string `cbor:"11,keyasint,omitempty" format:"2"`
	// Passes is the number of Received fields that any mailraft cluster had added.
	Passes int `cbor:"12,keyasint,omitempty" format:"2"`
}

// Forwarded holds the details about the original client that an upstream mail
// server, such as Postfix, passed with the XFORWARD command. Only servers in
// the relay-networks setting may send it. The details are informational and
// don't grant any privileges.
type Forwarded struct {
	Address string `cbor:"1,keyasint,omitempty"` // original client's IP address, formatted like Trace.Address
	ID      string `cbor:"2,keyasint,omitempty"` // queue ID on the upstream server
}

// Fields holds the header values shown in logs and command output. Each is
// copied from the content and truncated to 998 bytes. Only Subject is decoded.
type Fields struct {
	MessageID string `cbor:"1,keyasint,omitempty"` // including the angle brackets
	Date      string `cbor:"2,keyasint,omitempty"`
	Subject   string `cbor:"3,keyasint,omitempty"`
}

// Submission is a message offered to the queue. It's either a client's mail,
// sent to the state machine in an Accept command, or a DSN that we generated,
// sent in an AttemptResult.
type Submission struct {
	Content  Content    `cbor:"1,keyasint"`
	Envelope Envelope   `cbor:"2,keyasint"`
	Trace    Trace      `cbor:"3,keyasint"`
	Fields   Fields     `cbor:"4,keyasint"`
	Primary  MemberID   `cbor:"5,keyasint"` // member responsible for delivering the message
	Holders  []MemberID `cbor:"6,keyasint"` // members that have confirmed syncing the content to disk

	Overlay *Overlay `cbor:"7,keyasint,omitempty"` // header changes; nil if there are none

	// These fields record the results of mail filters.
	Quarantine string   `cbor:"8,keyasint,omitempty"` // if set, the message is accepted but suspended for this reason
	Filtered   []string `cbor:"9,keyasint,omitempty"` // descriptions to add to the message's history
}
