package deliver

import (
	"testing"

	"mailraft/internal/mail"
)

func TestUnassignedMaildirIsReportedUntilMailIsDelivered(t *testing.T) {
	waits := []RecipientResult{{Reply: *mail.Replyf(451, "4.2.1", "whose Maildir is it? %s", UnassignedText)}}
	delivered := []RecipientResult{{Reply: mail.Reply{Code: 250}}}
	first, second := mail.NewID(1, 1, 0), mail.NewID(2, 2, 0)
	var c circuit
	for _, step := range []struct {
		id      mail.ID
		answers []RecipientResult
		want    mail.ID
		since   mail.Time
	}{
		{first, delivered, mail.ID{}, 0},
		{first, waits, first, 2},
		{second, waits, second, 2},
		{first, delivered, second, 2},
		{second, delivered, mail.ID{}, 0},
	} {
		c.recordUnassigned(step.id, step.answers, mail.Time(2+len(c.unassigned.Reply.Text)))
		if c.unassigned.ID != step.want || c.unassigned.Since != step.since {
			t.Errorf("after %s: %+v, want %s since %d", step.id, c.unassigned, step.want, step.since)
		}
	}
}
