package tracker

import (
	"fmt"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/internal/mail"
)

func TestAcceptedAndRejectedMailIsFoundByApplication(t *testing.T) {
	b := admintest.New(t)
	tr := newTracker(t, b, m1)
	for i, name := range []string{"shop", "staging", ""} {
		s := mail.Submission{
			Content:  mail.Content{ID: mail.ContentID{15: byte(i + 1)}, Size: 100, NotAfter: b.Now + 60_000},
			Envelope: mail.Envelope{Recipients: []string{"ann@example.test"}}, Trace: mail.Trace{Address: "192.0.2.1", Application: name},
			Primary: m1, Holders: []mail.MemberID{m1, m2, m3},
		}
		id := b.Must(command.KindAccept, command.Accept{Submission: s}).ID
		b.Report(id, mail.Outcome{Result: mail.Delivered, Reply: mail.Reply{Code: 250}, Copy: "a", Activation: 1})

		rejection := rejectionOf(fmt.Sprint("192.0.2.", i), "customer@far.test")
		rejection.Client.Application = name
		tr.Reject(b.Now, rejection)
	}
	follow(t, tr)

	for name, want := range map[string]int{"shop": 2, "staging": 2, "other": 0} {
		if page, err := tr.Search(t.Context(), api.Filter{Application: name, Limit: 10}); err != nil || len(page.Messages) != want {
			t.Errorf("%s: found %d records, want %d: %v", name, len(page.Messages), want, err)
		}
	}
}
