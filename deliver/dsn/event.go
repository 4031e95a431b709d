package dsn

import "mailraft/internal/mail"

// Types of event.
const (
	EventFailed  = "message.failed"
	EventUpdated = "message.updated"
)

// Event is a Notification in the form that's posted to an application's webhook.
// The outer fields are those that Standard Webhooks recommends.
type Event struct {
	Type      string    `json:"type"`
	Timestamp mail.Time `json:"timestamp"`
	Data      EventData `json:"data"`
}

// EventData identifies the message that an event is about.
type EventData struct {
	ID          mail.ID          `json:"id"`
	Application string           `json:"application"`
	MessageID   string           `json:"message_id"`
	EnvelopeID  string           `json:"envelope_id"`
	Sender      string           `json:"sender"`
	Recipients  []EventRecipient `json:"recipients"`
}

// EventRecipient says what happened to one recipient.
type EventRecipient struct {
	Address string `json:"address"`
	Action  Action `json:"action"`
	Status  string `json:"status"` // RFC 3463
	Reply   string `json:"reply"`  // may be empty, like Server
	Server  string `json:"server"`
}

// Event converts n, which is about a message from the named application.
func (n *Notification) Event(application string) Event {
	e := Event{
		Type:      EventUpdated,
		Timestamp: n.Now,
		Data:      EventData{ID: n.ID, Application: application, MessageID: n.MessageID, EnvelopeID: n.EnvelopeID, Sender: n.To},
	}

	for _, r := range n.Recipients {
		entry := EventRecipient{Address: r.Final, Action: r.Action, Status: r.enhancedCode(), Server: r.Remote}
		if r.Reply.Code != 0 && r.Action != Delivered { // a mailbox server's reply only says how it stores mail
			entry.Reply = r.Reply.String()
		}
		if r.Action == Failed {
			e.Type = EventFailed
		}
		e.Data.Recipients = append(e.Data.Recipients, entry)
	}
	return e
}
