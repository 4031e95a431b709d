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
		"incomplete history":  {Message{Events: make([]Event, eventsMax)}, Recipient{}, true},
	} {
		if got := c.message.MayHaveArrived(&c.recipient); got != c.want {
			t.Errorf("%s: %t, want %t", name, got, c.want)
		}
	}
}
