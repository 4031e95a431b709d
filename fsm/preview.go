package fsm

import (
	"mailraft/fsm/command"
	"mailraft/fsm/tables"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// Preview returns the state as it would be after more entries. They must be in the
// order of their indexes. Nothing is written. The caller must call end.
func (f *FSM) Preview(logs func(yield func(*raft.Log) bool)) (t tables.Tables, end func()) {
	x := f.begin()
	x.Starts = nil // keys that are removed here still exist afterwards
	for l := range logs {
		replayEntry(x, l)
	}
	x.Put(tables.AppliedKey, x.At)
	x.CachedSettings = nil
	return x.Tables, x.Batch.Discard
}

// Try returns how commands would be answered now if they were applied in this order.
// Nothing is written. It is not a guarantee, because other entries may be applied
// meanwhile. If such an entry disturbs it, there are fewer answers than commands.
func (f *FSM) Try(entries [][]byte) (answers []command.Answer) {
	type inconsistentRead struct{ error }
	t := f.begin()
	defer t.Batch.Discard()
	t.Log, t.Starts = hclog.NewNullLogger(), nil
	t.Fatal = func(err error) { panic(inconsistentRead{err}) } // other entries may be applied meanwhile, so that rows contradict each other
	defer func() {
		if r := recover(); r != nil {
			if _, ok := r.(inconsistentRead); !ok {
				panic(r)
			}
		}
	}()
	for _, e := range entries {
		command.Stamp(e, t.At.Time)
		t.At.Index++
		a, _ := applyLog(t, &raft.Log{Index: t.At.Index, Term: t.At.Term, Type: raft.LogCommand, Data: e})
		answers = append(answers, a)
	}
	return answers
}
