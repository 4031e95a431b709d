package tables

import "testing"

// The mailbox is searched for the message only if it may have arrived, so a case that is missing
// here could deliver it twice.
func TestMayHaveArrived(t *testing.T) {
	for name, c := range map[string]struct {
		message   Message
		recipient Recipient
		want      bool
	}{
		"first attempt":       {Message{Events: []Event{{Kind: EventReceive}, {Kind: EventDeliver}}}, Recipient{}, false},
		"resubmission":        {Message{Request: 3}, Recipient{}, true},
		"second attempt":      {Message{}, Recipient{Attempts: 1}, true},
		"taken over":          {Message{Events: []Event{{Kind: EventReceive}, {Kind: EventTakeover}}}, Recipient{}, true},
		"sent to an old copy": {Message{Events: []Event{{Kind: EventReceive}, {Kind: EventStale}}}, Recipient{}, true},
		"moved":               {Message{Events: []Event{{Kind: EventReceive}, {Kind: EventUncertain}, {Kind: EventRedirected}}}, Recipient{}, true},
		"redirected":          {Message{Recipients: []Recipient{{State: Redirected, RedirectedTo: 2}, {}}}, Recipient{}, true},
		"others have it":      {afterDeliveries(EventDeliver), Recipient{}, false},
		"takeover dropped":    {afterDeliveries(EventTakeover), Recipient{}, true},
	} {
		if got := c.message.MayHaveArrived(&c.recipient); got != c.want {
			t.Errorf("%s: %t, want %t", name, got, c.want)
		}
	}
}

// afterDeliveries returns a message whose history has dropped an event, because many other recipients got the message.
func afterDeliveries(dropped EventKind) (m Message) {
	for n := range 200 {
		kind := EventDeliver
		if n == 2*eventsFirst {
			kind = dropped
		}
		m.Note(Event{Kind: kind})
	}
	return m
}
