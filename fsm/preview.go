package fsm

import (
	"iter"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// The functions in this file apply entries to a transaction that's never
// committed. Offline tools use Preview to inspect a stopped member's log
// without modifying its disk. The admin API uses Try to check whether any of a
// request's commands would be rejected before it proposes them.

// Preview returns the state as it would be after applying logs, which must be
// in index order. The caller must call release when it's done with t.
func (f *FSM) Preview(logs iter.Seq[*raft.Log]) (t tables.Tables, release func()) {
	tx := f.begin()
	// ScanStarts is shared with the real state. Disable it so that it isn't
	// affected by deletions that we never commit.
	tx.ScanStarts = nil
	for l := range logs {
		replayEntry(tx, l)
	}
	// Store the last entry's position, as a commit would, so that t.Applied
	// returns it. With no cache, t reads the settings from its own rows.
	tx.Put(tables.AppliedKey, tx.At)
	tx.CachedSettings = nil
	return tx.Tables, tx.Batch.Discard
}

// Try returns the results that the encoded commands would have if they were
// applied now, in order. It overwrites their timestamps.
//
// The results are only a prediction, because Raft may apply other entries
// concurrently. If that causes Try to read inconsistent rows, it stops early
// and returns fewer results than entries. It also does so once their changes take
// too much memory.
func (f *FSM) Try(entries [][]byte) (results []command.Result) {
	const maxBytes = 16 << 20
	type inconsistentRead struct{ error }
	t := f.begin()
	defer t.Batch.Discard()
	t.Log = hclog.NewNullLogger()
	t.ScanStarts = nil // see Preview
	// Inconsistent rows don't indicate corruption here, so don't halt the process.
	t.Fatal = func(err error) { panic(inconsistentRead{err}) }
	defer func() {
		if r := recover(); r != nil {
			if _, ok := r.(inconsistentRead); !ok {
				panic(r)
			}
		}
	}()

	for _, e := range entries {
		if t.Batch.Size() > maxBytes {
			break
		}
		command.SetTimestamp(e, t.At.Time)
		t.At.Index++
		res := applyLog(t, &raft.Log{Index: t.At.Index, Term: t.At.Term, Type: raft.LogCommand, Data: e})
		results = append(results, res)
	}
	return results
}
