package tracker

import (
	"encoding/json"
	"slices"
	"testing"
	"time"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/command"
	"mailraft/internal/mail"
)

const m1, m2, m3 = admintest.M1, admintest.M2, admintest.M3

// track returns everything that "mailraft message track" shows for a message,
// except shadow events after the last outcome.
func track(t *testing.T, b *admintest.Boundary, tr *Tracker, id mail.ID) string {
	t.Helper()
	page, err := tr.Search(t.Context(), api.Filter{IDs: []mail.ID{id}, Limit: 10})
	found := page.Messages
	if err != nil || len(found) != 1 {
		t.Fatalf("found %d messages with the ID %s: %v", len(found), id, err)
	}
	v := b.View()
	defer v.Close()
	names := view.NamesOf(v)
	m, detail := view.Message(v, found[0], names, b.Now), view.Detail(v, found[0], names)
	events := slices.DeleteFunc(detail.Events, func(e api.Event) bool { return e.Event == "HADISCARD" || e.Event == "EXPIRE" })
	text, err := json.MarshalIndent([]any{m.Sender, m.Subject, m.MessageID, m.Size, m.Accepted, m.Finished, m.Primary, detail.Client, detail.Recipients, events}, "", " ")
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestTrackingIsUnchangedAfterHoldTime(t *testing.T) {
	b := admintest.New(t)
	old := newTracker(t, b, m1)
	ok := mail.Outcome{Result: mail.Delivered, Reply: mail.Reply{Code: 250, Text: "ok"}, Copy: "a", Activation: 1}
	later := mail.Outcome{Result: mail.Deferred, Next: b.Now.Add(time.Hour), Reply: mail.Reply{Code: 451, Text: "busy"}, Copy: "a", Activation: 1}
	delivered := b.Accept(1, "ann@client.test", 1000, "bob@example.test")
	b.Report(delivered, later)
	follow(t, old)
	b.Report(delivered, ok)
	deleted := b.Accept(2, "ann@client.test", 2000, "cy@example.test")
	b.Must(command.KindMessage, command.MessageChange{Op: "delete", IDs: []mail.ID{deleted}, By: "op"})
	takenOver := b.Accept(3, "ann@client.test", 3000, "dan@example.test")
	follow(t, old)

	b.Must(command.KindMemberDown, command.MemberChange{Member: m1, Term: 1})
	b.Must(command.KindTakeover, command.MemberChange{Member: m1, Rows: 10})
	b.Must(command.KindTermStart, command.TermStart{Term: 1, Leader: m2})
	v := b.View()
	m, _ := v.Message(takenOver)
	v.Close()
	if m.Primary == m1 {
		t.Fatal("no other member took over the message")
	}
	b.Must(command.KindReport, command.Report{Member: m.Primary, Reports: []mail.AttemptResult{{ID: takenOver, Outcomes: []mail.Outcome{ok}}}})

	ids := []mail.ID{delivered, deleted, takenOver}
	before := map[mail.ID]string{}
	for _, id := range ids {
		before[id] = track(t, b, old, id)
	}
	for range 12 { // an unacknowledged shadow message is kept longer
		follow(t, old)
		b.Pass(12 * time.Hour)
		b.Must(command.KindExpire, command.Limit{Rows: 100})
	}
	replaced := newTracker(t, b, m3, old)
	follow(t, replaced)
	replaced.backfillGap(t.Context(), &backfillProgress{})
	for _, id := range ids {
		v := b.View()
		_, exists := v.Message(id)
		v.Close()
		if exists {
			t.Fatalf("message %s has not expired", id)
		}
		for _, tr := range []*Tracker{old, replaced} {
			if after := track(t, b, tr, id); after != before[id] {
				t.Errorf("member %s has this history after the hold time:\n%s\nbefore:\n%s", tr.Self, after, before[id])
			}
		}
	}
}
