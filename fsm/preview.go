package fsm

import (
	"iter"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// The functions here apply entries to a transaction that is never committed. Offline tools use Preview to
// see what the log of a stopped member contains, without changing its disk. The admin API uses Try to find
// out whether the commands of a change would be refused, before it proposes any of them.

// Preview returns the state as it would be after more entries, which must be in the order of their
// indexes. The caller must call end.
func (f *FSM) Preview(logs iter.Seq[*raft.Log]) (t tables.Tables, end func()) {
	tx := f.begin()
	// Starts is a cache, shared with the real state, of the parts of indexes that are empty. It must not learn of
	// keys that are only removed in this transaction.
	tx.Starts = nil
	for l := range logs {
		replayEntry(tx, l)
	}
	tx.Put(tables.AppliedKey, tx.At)
	tx.CachedSettings = nil
	return tx.Tables, tx.Batch.Discard
}

// Try returns how commands would be answered now if they were applied in this order. That is no guarantee,
// because Raft may apply other entries meanwhile. If such an entry makes the rows that Try reads
// contradict each other, Try stops and returns fewer answers than commands.
func (f *FSM) Try(entries [][]byte) (answers []command.Answer) {
	type inconsistentRead struct{ error }
	t := f.begin()
	defer t.Batch.Discard()
	t.Log = hclog.NewNullLogger()
	t.Starts = nil // as in Preview
	// Contradicting rows are no damage here, so they must not stop the process.
	t.Fatal = func(err error) { panic(inconsistentRead{err}) }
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
		a := applyLog(t, &raft.Log{Index: t.At.Index, Term: t.At.Term, Type: raft.LogCommand, Data: e})
		answers = append(answers, a)
	}
	return answers
}
