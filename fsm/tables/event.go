package tables

import (
	"mailraft/internal/mail"
)

// Event is an entry in a message's tracking history. The history is stored and
// replicated as part of the message's row, so it has to stay small.
type Event struct {
	Kind      EventKind     `cbor:"1,keyasint" json:"event"`
	At        mail.Time     `cbor:"2,keyasint,omitempty" json:"time"`
	Member    mail.MemberID `cbor:"3,keyasint,omitempty" json:"member,omitempty"`
	Recipient string        `cbor:"4,keyasint,omitempty" json:"recipient,omitempty"`
	Text      string        `cbor:"5,keyasint,omitempty" json:"text,omitempty"`
	// Times is the number of consecutive deferrals merged into this event.
	Times int `cbor:"6,keyasint,omitempty" json:"times,omitempty"`

	// Server is the server that replied to a delivery attempt. Text holds its reply.
	Server string `cbor:"7,keyasint,omitempty" json:"server,omitempty"`
	TLS    string `cbor:"8,keyasint,omitempty" json:"tls,omitempty"` // how the connection to Server was secured
}

// Describe returns the event's text, prefixed with the server and TLS details
// for a delivery attempt.
func (e *Event) Describe() string {
	switch {
	case e.Server == "":
		return e.Text
	case e.TLS != "":
		return e.Server + " (" + e.TLS + "): " + e.Text
	}
	return e.Server + ": " + e.Text
}

// EventKind identifies what happened to a message. Its string form follows
// Exchange's message tracking where there's an equivalent. The numeric values
// are stored, so they must never change.
type EventKind uint8

// Message events. Each comment starts with the name shown in message tracking,
// where HA stands for high availability.
const (
	EventReceive       EventKind = 1  // RECEIVE: accepted
	EventHARedirect    EventKind = 2  // HAREDIRECT: copied to a shadow server
	EventHAReceive     EventKind = 3  // HARECEIVE: received by the shadow server
	EventResolve       EventKind = 4  // RESOLVE: an address was resolved to a different one
	EventExpand        EventKind = 5  // EXPAND: a group was expanded
	EventSend          EventKind = 6  // SEND: relayed to a next hop
	EventDeliver       EventKind = 7  // DELIVER: accepted by a mailbox server
	EventDuplicate     EventKind = 8  // DUPLICATEDELIVER: already in the mailbox
	EventDefer         EventKind = 9  // DEFER
	EventFail          EventKind = 10 // FAIL
	EventDSN           EventKind = 11 // DSN: a delivery status notification was created
	EventDiscard       EventKind = 12 // HADISCARD: the shadow server discarded its shadow message
	EventExpire        EventKind = 13 // EXPIRE
	EventTakeover      EventKind = 14 // TAKEOVER: another member became the primary server
	EventUnshadowed    EventKind = 15 // HAREDIRECTFAIL: no shadow server was available
	EventAdmin         EventKind = 16 // ADMIN: changed by an administrator
	EventStale         EventKind = 17 // DELIVERSTALE: delivered to a database copy that was no longer active
	EventHolder        EventKind = 18 // HOLDER: the finished message got a new primary or shadow server
	EventRedirected    EventKind = 19 // REDIRECT: rerouted by an administrator or a directory change
	EventPoison        EventKind = 20 // POISONMESSAGE: set aside after repeatedly causing crashes or internal errors
	EventResubmit      EventKind = 21 // RESUBMIT: created from the Safety Net by a resubmit request
	EventResubmitDefer EventKind = 22 // RESUBMITDEFER
	EventResubmitFail  EventKind = 23 // RESUBMITFAIL: the resubmission failed; no DSN is sent
	EventFilter        EventKind = 24 // AGENTINFO: modified by a filter before acceptance
	EventQuarantine    EventKind = 25 // QUARANTINE: suspended by a filter
	EventUncertain     EventKind = 26 // DEFERUNCERTAIN: deferred, but the recipient may already have it
)

var eventNames = map[EventKind]string{
	EventReceive: "RECEIVE", EventHARedirect: "HAREDIRECT", EventHAReceive: "HARECEIVE", EventResolve: "RESOLVE",
	EventExpand: "EXPAND", EventSend: "SEND", EventDeliver: "DELIVER", EventDuplicate: "DUPLICATEDELIVER",
	EventDefer: "DEFER", EventFail: "FAIL", EventDSN: "DSN", EventDiscard: "HADISCARD", EventExpire: "EXPIRE",
	EventTakeover: "TAKEOVER", EventUnshadowed: "HAREDIRECTFAIL", EventAdmin: "ADMIN",
	EventStale: "DELIVERSTALE", EventHolder: "HOLDER",
	EventRedirected: "REDIRECT", EventPoison: "POISONMESSAGE",
	EventResubmit: "RESUBMIT", EventResubmitDefer: "RESUBMITDEFER", EventResubmitFail: "RESUBMITFAIL",
	EventFilter: "AGENTINFO", EventQuarantine: "QUARANTINE", EventUncertain: "DEFERUNCERTAIN",
}

// String returns the name used in message tracking, such as "DELIVER".
func (k EventKind) String() string { return eventNames[k] }

// MarshalText implements encoding.TextMarshaler.
func (k EventKind) MarshalText() ([]byte, error) { return []byte(k.String()), nil }

// These limits keep a row small no matter how often the message is deferred. A
// full history keeps its first keepFirstEvents entries, followed by the most
// recent ones.
const (
	keepFirstEvents = 16
	maxEvents       = 64
	maxEventText    = 300
)

// RecordEvent appends e to the message's history, dropping an older event if
// the history is full. Consecutive deferrals of the same recipient by the same
// member are merged into one event with a count.
func (m *Message) RecordEvent(e Event) {
	e.Text, e.Server, e.TLS = Sanitize(e.Text), Sanitize(e.Server), Sanitize(e.TLS)
	isDeferral := e.Kind == EventDefer || e.Kind == EventUncertain || e.Kind == EventResubmitDefer
	if n := len(m.Events); isDeferral && n > 0 {
		last := &m.Events[n-1]
		if last.Kind == e.Kind && last.Recipient == e.Recipient && last.Member == e.Member {
			// Times is zero in an event that hasn't been merged yet.
			e.Times = max(last.Times, 1) + 1
			*last = e
			return
		}
	}
	if len(m.Events) >= maxEvents {
		// Some events are the only sign that a recipient may already have the
		// message. If we drop one, remember it for MayHaveArrived.
		m.HasHiddenAttempts = m.HasHiddenAttempts || hidesAttempt(m.Events[keepFirstEvents])
		m.Events = append(m.Events[:keepFirstEvents], m.Events[keepFirstEvents+1:]...)
	}
	m.Events = append(m.Events, e)
}

// RecordEventBy records an event that applies to the whole message and
// attributes it to member.
func (m *Message) RecordEventBy(member mail.MemberID, at mail.Time, kind EventKind, text string) {
	m.RecordEvent(Event{Kind: kind, At: at, Member: member, Text: text})
}

// Sanitize reduces untrusted text to one short line that's safe to store in a
// row and to print.
func Sanitize(s string) string { return mail.CleanText(s, maxEventText) }
