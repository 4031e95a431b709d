package api

import (
	"cmp"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// Message describes a message for administrators: one that is queued, or a finished one that the Safety Net keeps
// so that it can be sent again.
type Message struct {
	ID mail.ID `json:"id"`
	// ready, deferred, suspended, poison, waiting-for-content, expanding, safety-net
	State           State     `json:"state"`
	Sender          string    `json:"sender"` // empty for the null reverse-path
	Size            int64     `json:"size"`   // bytes
	MessageID       string    `json:"message_id,omitempty"`
	Subject         string    `json:"subject,omitempty"`
	Accepted        mail.Time `json:"accepted"`
	Finished        mail.Time `json:"finished,omitzero"`     // when the last recipient was finished
	NextAttempt     mail.Time `json:"next_attempt,omitzero"` // earliest next attempt for a recipient
	Primary         string    `json:"primary"`               // name of the member that delivers the message
	Shadow          string    `json:"shadow,omitempty"`      // name of the member that delivers the message if the primary server fails
	RecipientsTotal int       `json:"recipients_total"`
	RecipientsDone  int       `json:"recipients_done"` // recipients for which no attempt is pending
	FirstRecipient  string    `json:"first_recipient,omitempty"`
	// last reply for an undelivered recipient, or why the message is in quarantine or set
	// aside as poison
	Reason       string         `json:"reason,omitempty"`
	Origin       mail.ID        `json:"origin,omitzero"`        // the message that a bounce or a resubmission was made from
	Request      string         `json:"request,omitempty"`      // the resubmit request that created the message
	Parent       mail.ID        `json:"parent,omitzero"`        // the message to a large group that this message is a part of
	FewHolders   bool           `json:"few_holders,omitempty"`  // the content may be on too few members
	Acknowledged bool           `json:"acknowledged,omitempty"` // the member in "shadow" knows that the message is finished
	Detail       *MessageDetail `json:"detail,omitempty"`       // only in the reply for one message, or with detail=true
}

// MessageDetail has the parts of a message that lists leave out.
type MessageDetail struct {
	Content     mail.ContentID            `json:"content"`
	Checksum    string                    `json:"checksum"`                 // XXH64 of the content, hexadecimal
	Date        string                    `json:"date,omitempty"`           // Date field of the header
	Client      string                    `json:"client,omitempty"`         // IP address of the SMTP client
	ForwardedID string                    `json:"forwarded_id,omitempty"`   // queue ID on the mail server in front (XFORWARD)
	User        string                    `json:"user,omitempty"`           // user name with which the client authenticated
	Helo        string                    `json:"helo,omitempty"`           // argument of the client's HELO or EHLO
	Session     string                    `json:"session,omitempty"`        // ID of the SMTP session in the log
	EnvelopeID  string                    `json:"envelope_id,omitempty"`    // ENVID of the client (RFC 3461)
	Return      string                    `json:"return,omitempty"`         // RET of the client (RFC 3461): FULL or HDRS
	EightBit    bool                      `json:"eight_bit,omitempty"`      // the client announced BODY=8BITMIME
	UTF8        bool                      `json:"smtputf8,omitempty"`       // the client used SMTPUTF8
	Poison      *tables.MessageSuspension `json:"poison,omitempty"`         // why and since when the message is set aside as poison
	Quarantine  string                    `json:"quarantine,omitempty"`     // why a milter put the message into quarantine
	Envelope    []string                  `json:"envelope_recipients"`      // recipients as the client gave them
	Holders     []string                  `json:"holders"`                  // members that had the content when the message was accepted
	Resubmitted []mail.ID                 `json:"resubmitted_as,omitempty"` // messages that were made from this one by resubmit requests
	Recipients  []Recipient               `json:"recipients"`
	Events      []Event                   `json:"events"`
	// earliest time at which pending recipients fail, or a finished message leaves the Safety Net; none while it is suspended
	Expires    mail.Time `json:"expires,omitzero"`
	ShadowOnly bool      `json:"shadow_only,omitempty"` // it has expired in the Primary Safety Net, and only the shadow server keeps it
}

// Recipient is one recipient of a message, and the state of its delivery.
type Recipient struct {
	Address     string   `json:"address"`
	Original    string   `json:"original,omitempty"` // address in the envelope, if it is a different one
	Via         []string `json:"via,omitempty"`      // groups that the recipient is a member of
	Destination string   `json:"destination"`        // name of the queue, such as db/DB1
	// if the recipient is a subaddress such as anna+shop@example.org, its addresses without the detail
	BaseAddresses []string `json:"base_addresses,omitempty"`
	// pending, delivered, relayed, failed, expired, deleted, undelivered, redirected
	State       State       `json:"state"`
	Attempts    int         `json:"attempts"`
	NextAttempt mail.Time   `json:"next_attempt,omitzero"`
	Done        mail.Time   `json:"done,omitzero"`                // time of the final result
	Reply       *mail.Reply `json:"reply,omitempty"`              // last reply of the server
	Remote      string      `json:"remote,omitempty"`             // address of the server
	Copy        string      `json:"copy,omitempty"`               // copy of the mailbox database that has the message
	Activation  uint64      `json:"activation,omitempty"`         // activation number of that copy
	Notify      string      `json:"notify,omitempty"`             // NOTIFY for this recipient (RFC 3461)
	ORCPT       string      `json:"original_recipient,omitempty"` // ORCPT with its address type (RFC 3461)
	To          string      `json:"redirected_to,omitempty"`      // address and destination that the recipient was redirected to
	SentAgain   State       `json:"sent_again,omitempty"`         // state in the latest resubmission that the boundary still has
}

// Event is one event in the history of a message.
type Event struct {
	Time mail.Time `json:"time"`
	// name of the event in message tracking, such as RECEIVE, DEFER or DELIVER
	Event     EventName `json:"event"`
	Message   mail.ID   `json:"id"`               // queue ID
	Member    string    `json:"member,omitempty"` // name of the member that reported it
	Recipient string    `json:"recipient,omitempty"`
	Server    string    `json:"server,omitempty"` // delivery attempt: the server that has replied
	TLS       string    `json:"tls,omitempty"`    // delivery attempt: protection of the connection to the server
	Text      string    `json:"text,omitempty"`   // delivery attempt: the reply
	Times     int       `json:"times,omitempty"`  // how often a DEFER was repeated
}

// Describe returns the text of the event. For a delivery attempt, it begins with the server.
func (e *Event) Describe() string {
	stored := tables.Event{Server: e.Server, TLS: e.TLS, Text: e.Text}
	return cmp.Or(stored.Describe(), eventMeanings[e.Event])
}

// eventMeanings explain the events that are stored without a text.
var eventMeanings = map[EventName]string{
	"HAREDIRECT":     "sent from the primary server to a shadow server",
	"HARECEIVE":      "written to disk on the shadow server",
	"HAREDIRECTFAIL": "no shadow server was available",
	"HADISCARD":      "the shadow server received the discard status and will not deliver it",
	"EXPIRE":         "expired from the Primary Safety Net",
}

// EventName is the name of an event in message tracking.
type EventName string

// The events that clients treat specially. tables.EventKind describes all events.
const (
	TrackReceive        EventName = "RECEIVE"
	TrackReject         EventName = "REJECT"
	TrackExpand         EventName = "EXPAND"
	TrackDefer          EventName = "DEFER"
	TrackDeferUncertain EventName = "DEFERUNCERTAIN"
	TrackDeliver        EventName = "DELIVER"
	TrackDeliverStale   EventName = "DELIVERSTALE"
	TrackDuplicate      EventName = "DUPLICATEDELIVER"
	TrackSend           EventName = "SEND"
	TrackFail           EventName = "FAIL"
	TrackDSN            EventName = "DSN"
	TrackTakeover       EventName = "TAKEOVER"
	TrackAdmin          EventName = "ADMIN"
	TrackRedirect       EventName = "REDIRECT"
	TrackPoison         EventName = "POISONMESSAGE"
	TrackResubmit       EventName = "RESUBMIT"
	TrackResubmitDefer  EventName = "RESUBMITDEFER"
	TrackResubmitFail   EventName = "RESUBMITFAIL"
	TrackFilter         EventName = "AGENTINFO"
	TrackQuarantine     EventName = "QUARANTINE"
)

// OneMessage is the reply to a request for one message.
type OneMessage struct {
	AsOf
	Message
}

// MessageOrder is the body of POST /v1/messages/{op}. The messages are selected by IDs, by
// the filter in the query, or by All. A request without any of them is refused, so that a
// variable that is not set cannot select all messages.
type MessageOrder struct {
	Order
	All      bool      `json:"all,omitempty"` // all active messages; with to: all pending recipients of the selected messages
	IDs      []mail.ID `json:"ids,omitempty"`
	Database string    `json:"to_database,omitempty"` // redirect: the mailbox database that gets the message
	To       string    `json:"to,omitempty"`          // redirect: the address that gets the message
	Text     string    `json:"text,omitempty"`        // bounce: an explanation that the sender gets
}

// MessageVerbs are the operations on messages. "delete" and "remove" are the same.
var MessageVerbs = []ops.Op{ops.Retry, ops.Suspend, ops.Resume, ops.Bounce, ops.Redirect, ops.Remove, ops.Delete}
