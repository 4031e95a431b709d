package tracker

import (
	"reflect"
	"testing"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// sampleMessage returns a delivered message with only the fields that a record keeps.
func sampleMessage() *tables.Message {
	at, saved := mail.Time(1_800_000_000_000), &mail.Reply{Code: 250, Enhanced: "2.0.0", Text: "saved"}
	return &tables.Message{
		ID: mail.NewID(at, 7, 0), Accepted: at - 1, Finished: at + 5, Status: tables.StatusAcknowledged, Primary: 2,
		Parent: mail.NewID(at, 5, 0), Origin: mail.NewID(at, 6, 0), Request: 3,
		Content:    mail.Content{Size: 4711},
		Envelope:   mail.Envelope{ReversePath: "ann@example.net", Recipients: []string{"all@example.org"}},
		Trace:      mail.Trace{Address: "192.0.2.7", Name: "mail.example.net", Protocol: "ESMTPS", Session: "c0ffee"},
		Fields:     mail.Fields{MessageID: "<1@example.net>", Subject: "Lunch on Friday"},
		Recipients: []tables.Recipient{{Address: "bob@example.org", Database: "DB1", State: tables.Delivered, Done: at + 5, Attempts: 1, Copy: "a", Reply: saved}},
		Events: []tables.Event{{Kind: tables.EventReceive, At: at, Member: 2}, {Kind: tables.EventHARedirect, At: at, Member: 2}, {Kind: tables.EventHAReceive, At: at, Member: 1},
			{Kind: tables.EventDeliver, At: at + 5, Member: 2, Recipient: "bob@example.org", Text: saved.String()}},
	}
}

func TestRecordKeepsHistoryButNotContentOrHolders(t *testing.T) {
	m := sampleMessage()
	m.Content.ID, m.Shadow, m.Holders = mail.ContentID{1}, 1, []mail.MemberID{1, 2}
	m.Trace.Helo, m.Trace.By, m.Fields.Date = "laptop", "mx1.example.org", "Fri, 15 Jan 2027 08:00:00 +0000"
	m.Overlay = &mail.Overlay{}
	r, err := NewRecord(m, true)
	if err != nil {
		t.Fatal(err)
	}
	got, err := tables.DecodeMessage(r.ID, r.Body)
	if want := sampleMessage(); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("the record has %+v (%v), want %+v", got, err, want)
	}
}

func BenchmarkRecord(b *testing.B) {
	m := sampleMessage()
	id := m.ID
	m.Compact()
	row, err := tables.Enc.Marshal(m)
	if err != nil {
		b.Fatal(err)
	}
	b.ReportAllocs()
	for b.Loop() {
		kept, err := decodeRow(id, row)
		if err == nil {
			_, err = kept.toRecord(true)
		}
		if err != nil {
			b.Fatal(err)
		}
	}
}
