package fsm

import (
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/internal/mail"

	"github.com/hashicorp/raft"
)

// Replies, subjects and HELO names from other servers can be in any encoding.
// They must be stored and read back unchanged.
func TestTextNeedNotBeUTF8(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	s := m.submission(1, m1, m1, m2)
	s.Fields.Subject, s.Trace.Helo = "Gr\xfc\xdfe", "m\xfcller"
	id := m.must(command.KindAccept, command.Accept{Submission: s}).ID
	long := make([]byte, 0, 400)
	for range 200 {
		long = append(long, "ü"...)
	}
	for _, text := range []string{"bo\xeete pleine", " " + string(long)} {
		m.must(command.KindReport, command.Report{Member: m1, Reports: []mail.AttemptResult{{ID: id, Outcomes: []mail.Outcome{
			{Result: mail.Deferred, Reply: mail.Reply{Code: 452, Text: text}, Remote: text, Copy: "a", Activation: 1}}}}})
		if r := m.row(id); r.Fields.Subject != "Gr\xfc\xdfe" || r.Recipients[0].Reply.Text != text {
			t.Errorf("row: %+v", r)
		}
	}
}

// Only an entry that this release doesn't recognize may stop the process.
func TestOnlyUnknownEntriesAreFatal(t *testing.T) {
	for _, c := range []struct {
		name  string
		data  []byte
		fatal bool
	}{
		{"no body", []byte{byte(command.KindAccept), 1, 0, 0, 0, 0, 0, 0, 0, 0}, false},
		{"body of another shape", append([]byte{byte(command.KindReport), 1, 0, 0, 0, 0, 0, 0, 0, 0}, "\x63abc"...), false},
		{"more than a body", append([]byte{byte(command.KindTick), 1, 0, 0, 0, 0, 0, 0, 0, 0}, "\xa0\xa0"...), false},
		{"unknown kind that may be skipped", []byte{0xff, 1, 0, 0, 0, 0, 0, 0, 0, 0}, false},
		{"unknown kind", []byte{0x7f, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0xa0}, true},
		{"record that cannot be decoded", []byte{byte(command.KindTick), 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, 0xa0}, false},
		{"record that is longer than the entry", []byte{byte(command.KindTick), 2, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0, 0, 9, 0xa0, 0xa0}, true},
		{"unknown version", []byte{byte(command.KindTick), 3, 0, 0, 0, 0, 0, 0, 0, 0, 0xa0}, true},
		{"kind 0", make([]byte, 12), true},
		{"no header", []byte{byte(command.KindTick)}, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := newMachine(t)
			m.boundary()
			m.add(&raft.Log{Type: raft.LogCommand, Data: c.data})
			if (m.fatal != nil) != c.fatal {
				t.Errorf("fatal: %v", m.fatal)
			}
		})
	}
}

// An event that's left for the next entry would be lost at the end of a batch,
// and members don't all batch the log in the same way.
func TestSkippedEntryRecordsItsEvents(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	m.must(command.KindTermStart, command.TermStart{Term: 2, Leader: m1})
	m.silent(time.Minute)
	m.must(0xff, command.Tick{})
	m.must(command.KindTick, command.Tick{})

	batched := newMachine(t)
	batched.f.ApplyBatch(m.log)
	if batched.hash() != m.hash() {
		t.Error("the state depends on batching")
	}
}
