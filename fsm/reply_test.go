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
		t.Errorf("without recipients: %v", r)
	}
	s.Envelope.Recipients = make([]string, command.RecipientsPerRow)
	if r := queue.CheckRecipientCount(s); r != nil {
		t.Errorf("%d recipients: %v", command.RecipientsPerRow, r)
	}
	s.Envelope.Recipients = make([]string, command.RecipientsPerRow+1)
	if r := queue.CheckRecipientCount(s); r == nil || *r != *reply.RecipientsAboveLimit.Reply(command.RecipientsPerRow+1, command.RecipientsPerRow) {
		t.Errorf("%d recipients: %v", command.RecipientsPerRow+1, r)
	}
}
