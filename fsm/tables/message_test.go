package tables

import "testing"

// We only search a mailbox for a message that may already have arrived, so a
// missing case could cause a duplicate delivery.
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

// afterDeliveries returns a message with so many deliveries that an event of
// the given kind has been dropped from its history.
func afterDeliveries(dropped EventKind) (m Message) {
	for n := range 200 {
		kind := EventDeliver
		if n == 2*keepFirstEvents {
			kind = dropped
		}
		m.RecordEvent(Event{Kind: kind})
	}
	return m
}
