package tables

import (
	"mailraft/internal/mail"
)

// Event is one entry in the history of a message, from which an operator learns what has happened to it.
// The history is part of the message's row, so it is replicated with the message, and must stay short.
//
// In the events below, the owner of a message is its present primary server.
type Event struct {
	Kind      EventKind     `cbor:"1,keyasint" json:"event"`
	At        mail.Time     `cbor:"2,keyasint,omitempty" json:"time"`
	Member    mail.MemberID `cbor:"3,keyasint,omitempty" json:"member,omitempty"`
	Recipient string        `cbor:"4,keyasint,omitempty" json:"recipient,omitempty"`
	Text      string        `cbor:"5,keyasint,omitempty" json:"text,omitempty"`
	// DEFER: number of consecutive deferrals that this event stands for
	Times int `cbor:"6,keyasint,omitempty" json:"times,omitempty"`

	// The events of delivery attempts name the server that has replied. Their Text is its reply.
	Server string `cbor:"7,keyasint,omitempty" json:"server,omitempty"`
	TLS    string `cbor:"8,keyasint,omitempty" json:"tls,omitempty"` // protection of the connection to the server
}

// Describe returns the text of the event. For a delivery attempt, it begins with the server.
func (e *Event) Describe() string {
	switch {
	case e.Server == "":
		return e.Text
	case e.TLS != "":
		return e.Server + " (" + e.TLS + "): " + e.Text
	}
	return e.Server + ": " + e.Text
}

// EventKind is what happened to a message. Its name is that of Exchange's message
// tracking, if it has one. The numbers are stored: never change them.
type EventKind uint8

// The events.
const (
	EventReceive       EventKind = 1  // RECEIVE: accepted
	EventRedirect      EventKind = 2  // HAREDIRECT: the message was copied to a shadow server
	EventShadow        EventKind = 3  // HARECEIVE: the shadow server has received it
	EventResolve       EventKind = 4  // RESOLVE: an address was resolved to another
	EventExpand        EventKind = 5  // EXPAND: a group was expanded
	EventSend          EventKind = 6  // SEND: relayed to a next hop
	EventDeliver       EventKind = 7  // DELIVER: a mailbox server accepted it
	EventDuplicate     EventKind = 8  // DUPLICATEDELIVER: the mailbox had it already
	EventDefer         EventKind = 9  // DEFER
	EventFail          EventKind = 10 // FAIL
	EventDSN           EventKind = 11 // DSN: a delivery status notification was created
	EventDiscard       EventKind = 12 // HADISCARD: the shadow server has discarded its shadow message
	EventExpire        EventKind = 13 // EXPIRE
	EventTakeover      EventKind = 14 // TAKEOVER: another member has become its owner
	EventUnshadowed    EventKind = 15 // HAREDIRECTFAIL: no member could become its shadow server
	EventAdmin         EventKind = 16 // ADMIN: an operator changed it
	EventStale         EventKind = 17 // DELIVERSTALE: delivered to a database copy that was not active any more
	EventHolder        EventKind = 18 // HOLDER: another member has taken over its Safety Net entry
	EventRedirected    EventKind = 19 // REDIRECT: an operator, or a change of the directory, gave it another destination
	EventPoison        EventKind = 20 // POISONMESSAGE: set aside because handling it has caused repeated faults
	EventResubmit      EventKind = 21 // RESUBMIT: created from the Safety Net for a request
	EventResubmitDefer EventKind = 22 // RESUBMITDEFER
	EventResubmitFail  EventKind = 23 // RESUBMITFAIL: given up, without a DSN
	EventFilter        EventKind = 24 // AGENTINFO: what a filter changed before it was accepted
	EventQuarantine    EventKind = 25 // QUARANTINE: suspended by a filter
	EventUncertain     EventKind = 26 // DEFERUNCERTAIN: deferred, but the recipient may already have it
)

var eventNames = map[EventKind]string{
	EventReceive: "RECEIVE", EventRedirect: "HAREDIRECT", EventShadow: "HARECEIVE", EventResolve: "RESOLVE",
	EventExpand: "EXPAND", EventSend: "SEND", EventDeliver: "DELIVER", EventDuplicate: "DUPLICATEDELIVER",
	EventDefer: "DEFER", EventFail: "FAIL", EventDSN: "DSN", EventDiscard: "HADISCARD", EventExpire: "EXPIRE",
	EventTakeover: "TAKEOVER", EventUnshadowed: "HAREDIRECTFAIL", EventAdmin: "ADMIN",
	EventStale: "DELIVERSTALE", EventHolder: "HOLDER",
	EventRedirected: "REDIRECT", EventPoison: "POISONMESSAGE",
	EventResubmit: "RESUBMIT", EventResubmitDefer: "RESUBMITDEFER", EventResubmitFail: "RESUBMITFAIL",
	EventFilter: "AGENTINFO", EventQuarantine: "QUARANTINE", EventUncertain: "DEFERUNCERTAIN",
}

// String returns the name in message tracking.
func (k EventKind) String() string { return eventNames[k] }

// MarshalText implements encoding.TextMarshaler.
func (k EventKind) MarshalText() ([]byte, error) { return []byte(k.String()), nil }

// A history keeps the first eventsFirst and the latest events, eventsMax in all. So
// a row stays small however often a message is deferred.
const (
	eventsFirst  = 16
	eventsMax    = 64
	eventTextMax = 300
)

// Note adds an event. Repeated deferrals of the same recipient by the same member
// become one event that counts them.
func (m *Message) Note(e Event) {
	e.Text, e.Server, e.TLS = Short(e.Text), Short(e.Server), Short(e.TLS)
	isDeferral := e.Kind == EventDefer || e.Kind == EventUncertain || e.Kind == EventResubmitDefer
	if n := len(m.Events); isDeferral && n > 0 {
		last := &m.Events[n-1]
		if last.Kind == e.Kind && last.Recipient == e.Recipient && last.Member == e.Member {
			e.Times = max(last.Times, 1) + 1
			*last = e
			return
		}
	}
	if len(m.Events) >= eventsMax {
		m.HasHiddenAttempts = m.HasHiddenAttempts || hidesAttempt(m.Events[eventsFirst])
		m.Events = append(m.Events[:eventsFirst], m.Events[eventsFirst+1:]...)
	}
	m.Events = append(m.Events, e)
}

// NoteBy notes an event of a member that concerns the whole message.
func (m *Message) NoteBy(member mail.MemberID, at mail.Time, kind EventKind, text string) {
	m.Note(Event{Kind: kind, At: at, Member: member, Text: text})
}

// Short turns text from outside into one short line before it is stored, so that rows stay small and are safe to print.
func Short(s string) string { return mail.CleanText(s, eventTextMax) }
