package fsm

import (
	"slices"
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/internal/directory"

	"github.com/hashicorp/raft"
)

// Keys deleted in a preview must remain in the real state until the entries are
// actually applied.
func TestPreviewRemovesNothing(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	for n := range byte(4) {
		m.must(command.KindAccept, command.Accept{Submission: m.submission(1+n, m1, m1, m2)})
		m.now = m.now.Add(time.Second)
	}
	m.now = m.now.Add(2 * time.Hour)
	m.must(command.KindTick, command.Tick{})
	var tail []*raft.Log
	for range 3 { // each deletes one submission result
		e, err := command.Encode(command.KindExpire, command.Limit{Rows: 1})
		if err != nil {
			t.Fatal(err)
		}
		command.SetTimestamp(e, m.now)
		tail = append(tail, &raft.Log{Type: raft.LogCommand, Data: e, Index: uint64(len(m.log)+len(tail)) + 1, Term: m.term})
	}
	preview, end := m.f.Preview(slices.Values(tail))
	want := preview.Hash()
	end()
	m.f.Replay(slices.Values(tail))
	if m.hash() != want {
		t.Error("the state differs from the preview")
	}
	other := newMachine(t)
	other.f.ApplyBatch(slices.Concat(m.log, tail))
	if other.hash() != want {
		t.Error("the state differs from that of a member that ran no preview")
	}
}

func TestTryStopsBeforeItUsesMuchMemory(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	var entries [][]byte
	for _, user := range []string{"ann", "bob", "cy"} {
		mailbox := directory.Mailbox{Address: user + "@example.test", Database: "DB1", Aliases: numbered(user+"%d@example.test", 700)}
		e, _ := command.Encode(command.KindDirectory, command.Directory{Mailboxes: []directory.Mailbox{mailbox}})
		entries = append(entries, e)
	}

	if results := m.f.Try(entries); len(results) != 2 || results[1].Rejected != nil {
		t.Errorf("got %+v, want two successes of about 10 MB each", results)
	}
}
