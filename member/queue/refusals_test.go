package queue

import (
	"testing"
	"time"

	"mailraft/internal/mail/reply"
)

func TestRefusalIsReportedWhileItPrevails(t *testing.T) {
	var r results
	start := time.Unix(1_000_000, 0)
	temporary, permanent := reply.NoShadow.Reply(), reply.MessageWithoutRecipients.Reply()
	for _, step := range []struct {
		name  string
		after time.Duration
		err   error
		want  string
	}{
		{"accepted", 0, nil, ""},
		{"refused because of the message", time.Second, permanent, ""},
		{"refused as often as accepted", 2 * time.Second, temporary, ""},
		{"refused more often", 3 * time.Second, temporary, temporary.Error()},
		{"accepted again", 4 * time.Second, nil, ""},
		{"refused again", 50 * time.Second, temporary, temporary.Error()},
		{"accepted a minute after the last refusal", 2 * time.Minute, nil, ""},
	} {
		r.add(start.Add(step.after), step.err)
		if got := r.findRefusal(start.Add(step.after)); got != step.want {
			t.Errorf("%s: %q, want %q", step.name, got, step.want)
		}
	}
}
