package fsm

import (
	"testing"

	"mailraft/fsm/command"
	"mailraft/fsm/queue"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// Malformed submissions are rejected before any other checks.
func TestCheckRecipientCount(t *testing.T) {
	s := mail.Submission{}
	if r := queue.CheckRecipientCount(s); r == nil || *r != *reply.MessageWithoutRecipients.Reply() {
		t.Errorf("submission without recipients: got %v, want a rejection", r)
	}
	const limit = command.RecipientsPerRow + mail.MaxAddedRecipients
	s.Envelope.Recipients = make([]string, limit)
	if r := queue.CheckRecipientCount(s); r != nil {
		t.Errorf("%d recipients: %v", limit, r)
	}
	s.Envelope.Recipients = make([]string, limit+1)
	if r := queue.CheckRecipientCount(s); r == nil || *r != *reply.RecipientsAboveLimit.Reply(limit+1, limit) {
		t.Errorf("%d recipients: %v", limit+1, r)
	}
}
