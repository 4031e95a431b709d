package fsm

import (
	"compress/gzip"
	"fmt"
	"os"
	"testing"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"

	"github.com/hashicorp/raft"
)

// Entries of the next format are admitted only after all members have reported that
// they know it. Entries that this release does not know are never admitted.
func TestAdmit(t *testing.T) {
	const next, unknown = command.Kind(126), command.Kind(125)
	was := later
	later = map[command.Kind]laterKind{next: {2, nil}}
	handlers[next] = handler(func(*tables.Tx, command.Mark) command.Answer { return command.Answer{Count: 1} })
	defer func() { later = was; delete(handlers, next) }()
	m := newMachine(t)
	admits := func(kind command.Kind, want bool) {
		t.Helper()
		e, err := command.Encode(kind, command.Mark{})
		if err != nil {
			t.Fatal(err)
		}
		b := m.f.Admit(e)
		if (b == nil) != want {
			t.Errorf("kind %d: %q", kind, b)
		}
		if b == nil {
			return
		}
		if a, err := command.DecodeAnswer(b); err != nil || a.Refused == nil || a.Refused.Permanent() {
			t.Errorf("kind %d: %+v, %v", kind, a, err)
		}
	}
	m.boundary()
	admits(command.KindAccept, true)
	admits(next, false)
	admits(unknown, false)
	admits(unknown|command.KindSkippable, true)
	for _, format := range []uint64{2, 1} { // it does not go back
		e, err := command.Encode(command.KindUseFormat, command.UseFormat{Format: format})
		if err != nil {
			t.Fatal(err)
		}
		m.apply(e)
		admits(next, true)
		admits(unknown, false)
	}
}

// During an upgrade, members of format 1 ignore the new fields of old commands, so this release
// must do the same until the boundary uses format 2. The log has random commands with such
// fields. The hash is that of the state of format 1 after this log, and changes only with format 1 itself.
func TestNewFieldsAreIgnoredInFormat1(t *testing.T) {
	const want = "3fa006c11364a02162a8047a8f71ecb8b0e3a3e392602c6f22bf0861b1fddb79"
	file, err := os.Open("../testdata/format-1.log.gz")
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	r, err := gzip.NewReader(file)
	if err != nil {
		t.Fatal(err)
	}
	var log []*raft.Log
	if err := tables.Dec.NewDecoder(r).Decode(&log); err != nil {
		t.Fatal(err)
	}
	m := newMachine(t)
	m.f.ApplyBatch(log)
	if got := fmt.Sprintf("%x", m.hash()); got != want {
		t.Errorf("the state has the hash %s, want %s", got, want)
	}
}

// Members of format 3 stop at an entry with a record, and write no events. During an upgrade, this
// release must have the same state as they have.
func TestFormat3HasNoEvents(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	m.must(command.KindUseFormat, command.UseFormat{Format: 3})
	recorded, err := command.Encode(command.KindTick, command.Recorded{Command: command.Tick{}, Record: command.Record{Order: 1}})
	if err != nil {
		t.Fatal(err)
	}
	if m.f.Admit(recorded) == nil {
		t.Error("an entry with a record is admitted")
	}
	m.must(command.KindMemberDown, command.MemberChange{Member: m3})
	v := m.f.View()
	defer v.Close()
	for e := range v.BoundaryEvents(0) {
		t.Errorf("the state has events: %+v", e)
	}
}

// Before format 3, one entry could remove a domain with mailboxes and add it again as a relay domain.
// Applied again, it must have the same result.
func TestOldEntryRelaysDomainWithMailboxes(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	m.must(command.KindDirectory, command.Directory{Mailboxes: []directory.Mailbox{{Address: "ann@example.test", Database: "DB1"}}})
	c := command.Directory{Remove: []command.ObjectName{{Kind: "domain", Name: "example.test"}},
		Domains: []directory.Domain{{Name: "example.test", Kind: directory.Relay, NextHop: "smtp://hop.test:25"}}}
	if a := m.must(command.KindDirectory, c); a.Count != 2 {
		t.Errorf("%d objects changed, want 2", a.Count)
	}
}
