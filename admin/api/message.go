package api

import (
	"cmp"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// Message describes a message that is either still queued, or finished and
// retained in the Safety Net for resubmission. A message is finished once none
// of its recipients is pending. Two members look after it: its primary server
// delivers it, and its shadow server takes over if the primary fails.
type Message struct {
	ID mail.ID `json:"id"`
	// ready, deferred, suspended, poison, waiting-for-content (no running
	// member has the content), expanding (a large group is being expanded) or
	// safety-net
	State           State     `json:"state"`
	Sender          string    `json:"sender"` // empty for the null reverse-path
	Size            int64     `json:"size"`   // in bytes
	MessageID       string    `json:"message_id,omitempty"`
	Subject         string    `json:"subject,omitempty"`
	Application     string    `json:"application,omitempty"` // declared application, or else the login or IP address of submitted mail
	Accepted        mail.Time `json:"accepted"`
	Finished        mail.Time `json:"finished,omitzero"`     // when the last recipient reached a final state
	NextAttempt     mail.Time `json:"next_attempt,omitzero"` // earliest next attempt for any recipient that isn't suspended
	Primary         string    `json:"primary"`               // name of the member responsible for delivery
	Shadow          string    `json:"shadow,omitempty"`      // name of the member that takes over if the primary fails
	RecipientsTotal int       `json:"recipients_total"`
	RecipientsDone  int       `json:"recipients_done"` // recipients that are no longer pending
	// recipients that were rejected or expired; included in recipients_done
	RecipientsFailed int    `json:"recipients_failed,omitempty"`
	FirstRecipient   string `json:"first_recipient,omitempty"`
	// last reply for an undelivered recipient, or why the message was
	// quarantined or marked as poison (set aside for causing internal errors)
	LastError string `json:"last_error,omitempty"`
	// why no pending recipient is attempted, if an administrator has suspended the
	// message, its application or its queues
	Suspension string  `json:"suspension,omitempty"`
	Origin     mail.ID `json:"origin,omitzero"`   // for a bounce or resubmission, the original message
	Request    string  `json:"request,omitempty"` // ID of the resubmit request that created the message
	// if mail for a large group was split into several messages, the message
	// that this one was split from
	Parent          mail.ID        `json:"parent,omitzero"`
	UnderReplicated bool           `json:"under_replicated,omitempty"` // whether the content may be stored on fewer members than required
	Acknowledged    bool           `json:"acknowledged,omitempty"`     // whether the shadow server knows that the message is finished
	Detail          *MessageDetail `json:"detail,omitempty"`           // only included for a single message, or with detail=true
}

// MessageDetail holds the information about a message that lists omit by default.
type MessageDetail struct {
	Content       mail.ContentID            `json:"content"`
	Checksum      string                    `json:"checksum"`                 // hex-encoded XXH64 of the content
	Date          string                    `json:"date,omitempty"`           // Date header
	Client        string                    `json:"client,omitempty"`         // SMTP client's IP address
	RewrittenFrom string                    `json:"rewritten_from,omitempty"` // sender that the client gave, if rewrite-sender replaced it
	ForwardedID   string                    `json:"forwarded_id,omitempty"`   // queue ID on the upstream mail server (XFORWARD)
	User          string                    `json:"user,omitempty"`           // username that the client authenticated as
	AuthorDomain  string                    `json:"author_domain,omitempty"`  // domain of the From address, if it was granted to the client
	Webhook       string                    `json:"webhook,omitempty"`        // for an event, the webhook that it's posted to
	Helo          string                    `json:"helo,omitempty"`           // name given in HELO or EHLO
	Session       string                    `json:"session,omitempty"`        // SMTP session ID, as shown in the log
	EnvelopeID    string                    `json:"envelope_id,omitempty"`    // ENVID parameter (RFC 3461)
	Return        string                    `json:"return,omitempty"`         // RET parameter (RFC 3461): FULL or HDRS
	EightBit      bool                      `json:"eight_bit,omitempty"`      // whether the client specified BODY=8BITMIME
	UTF8          bool                      `json:"smtputf8,omitempty"`       // whether the client specified SMTPUTF8
	Poison        *tables.MessageSuspension `json:"poison,omitempty"`         // when and why the message was marked as poison
	Quarantine    string                    `json:"quarantine,omitempty"`     // why a milter quarantined the message
	Envelope      []string                  `json:"envelope_recipients"`      // recipients as given by the client
	Holders       []string                  `json:"holders"`                  // members that had the content when the message was accepted
	Resubmitted   []mail.ID                 `json:"resubmitted_as,omitempty"` // messages created by resubmitting this one
	Pieces        []mail.ID                 `json:"pieces,omitempty"`         // messages that took over some of its many recipients
	Recipients    []Recipient               `json:"recipients"`
	Events        []Event                   `json:"events"`
	// The earliest time at which pending recipients will fail, or a finished
	// message will leave the Safety Net. Omitted while the message or its
	// application is suspended, and for a queued event about a failure.
	Expires mail.Time `json:"expires,omitzero"`
	// whether the primary server's copy has expired from the Safety Net,
	// leaving only the shadow server's
	ShadowOnly bool `json:"shadow_only,omitempty"`
}

// Recipient describes one of a message's recipients and its delivery status.
type Recipient struct {
	Address     string   `json:"address"`
	Original    string   `json:"original,omitempty"` // envelope address, if different
	Via         []string `json:"via,omitempty"`      // groups through which the recipient was reached
	Destination string   `json:"destination"`        // queue name, such as db/DB1
	// if address or original is a subaddress such as anna+shop@example.org, its
	// form without the suffix, such as anna@example.org
	BaseAddresses []string `json:"base_addresses,omitempty"`
	// pending, delivered (to a mailbox), relayed (accepted by a next hop),
	// failed, expired, deleted, undelivered (a resubmission failed permanently)
	// or redirected (replaced with another recipient by an administrator)
	State       State       `json:"state"`
	Attempts    int         `json:"attempts"`
	NextAttempt mail.Time   `json:"next_attempt,omitzero"`
	Done        mail.Time   `json:"done,omitzero"`    // when the recipient reached its final state
	Reply       *mail.Reply `json:"reply,omitempty"`  // reply to the last delivery attempt
	Remote      string      `json:"remote,omitempty"` // destination server that sent the reply
	Copy        string      `json:"copy,omitempty"`   // database copy that the message was delivered to
	// the database's activation number at the time, which increases whenever a
	// copy is made active
	Activation uint64 `json:"activation,omitempty"`
	Notify     string `json:"notify,omitempty"`             // NOTIFY parameter (RFC 3461)
	ORCPT      string `json:"original_recipient,omitempty"` // ORCPT parameter, including the address type (RFC 3461)
	To         string `json:"redirected_to,omitempty"`      // address and destination that the recipient was redirected to
	// if the message was resubmitted, this recipient's state in the most recent
	// resubmission still on record
	ResubmitState State `json:"resubmit_state,omitempty"`
	// whether that resubmission, or this message if it is one, was skipped because
	// the mailbox already had it
	Duplicate bool `json:"duplicate,omitempty"`
}

// DescribeResubmission returns the result of r's latest resubmission, or "" if it has none.
func (r *Recipient) DescribeResubmission() string {
	if r.Duplicate && r.ResubmitState != "" {
		return "already in the mailbox"
	}
	return string(r.ResubmitState)
}

// Event is an entry in a message's tracking history.
type Event struct {
	Time mail.Time `json:"time"`
	// event name, such as RECEIVE, DEFER or DELIVER
	Event     EventName `json:"event"`
	Message   mail.ID   `json:"id"`               // queue ID
	Member    string    `json:"member,omitempty"` // name of the member that reported the event
	Recipient string    `json:"recipient,omitempty"`
	Server    string    `json:"server,omitempty"` // for a delivery attempt, the server that replied
	TLS       string    `json:"tls,omitempty"`    // for a delivery attempt, the connection's TLS protection
	Text      string    `json:"text,omitempty"`   // for a delivery attempt, the server's reply
	// number of attempts that a deferral or rejection stands for; one if omitted
	Times int `json:"times,omitempty"`
}

// Describe returns a human-readable description of the event. For a delivery
// attempt, it starts with the server.
func (e *Event) Describe() string {
	stored := tables.Event{Server: e.Server, TLS: e.TLS, Text: e.Text}
	return cmp.Or(stored.Describe(), eventDescriptions[e.Event])
}

// eventDescriptions provides descriptions for events that are stored without
// any text. The names come from Microsoft Exchange, where HA stands for high
// availability.
var eventDescriptions = map[EventName]string{
	"HAREDIRECT":     "sent from the primary server to a shadow server",
	"HARECEIVE":      "written to disk on the shadow server",
	"HAREDIRECTFAIL": "no shadow server was available",
	"HADISCARD":      "the shadow server received the discard status and will not deliver it",
	"EXPIRE":         "expired from the Primary Safety Net",
}

// EventName is the name of a message tracking event.
type EventName string

// Tracking events that clients handle specially. tables.EventKind lists and
// explains all events except REJECT, which is for mail that was never accepted.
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

// OneMessage is the response to GET /v1/messages/{id}.
type OneMessage struct {
	AsOf
	Message
}

// MessageRequest is the body of POST /v1/messages/{op}. Select messages with
// ids, all, or a filter in the query string. A request that uses none of these
// is rejected, so an unset variable in a script can't select every message by
// accident.
type MessageRequest struct {
	ChangeRequest
	// Select all queued messages. The meaning differs in a redirect with "to",
	// whose messages must be selected by ids or a filter. There, it confirms
	// that several recipients of one message may be redirected to the same
	// address. Without it or a recipient filter, such messages are skipped.
	All      bool      `json:"all,omitempty"`
	IDs      []mail.ID `json:"ids,omitempty"`
	Database string    `json:"to_database,omitempty"` // for redirect: the destination mailbox database
	To       string    `json:"to,omitempty"`          // for redirect: the destination address
	Text     string    `json:"text,omitempty"`        // for bounce: an explanation for the sender
	// The cluster name, to confirm a remove, bounce or redirect that doesn't
	// list its messages by ID.
	Confirm string `json:"confirm,omitempty"`
}

// MessageVerbs lists the operations that can be applied to messages. "delete"
// is a synonym for "remove".
var MessageVerbs = []ops.Op{ops.Retry, ops.Suspend, ops.Resume, ops.Bounce, ops.Redirect, ops.Remove, ops.Delete}
