package raftlog

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"
)

// ErrMismatch means that the log is too old for the state tables, or the state tables for the log.
// The cause is a file that was lost, or replaced by an older image.
var ErrMismatch = errors.New("the raft log does not match the state")

// MatchState checks that the log belongs to a state whose last applied entry is (index,
// term). The log and the state are separate files, so a crash or a restored file can make them
// disagree. installed means that the state may come from another member's snapshot.
//
// An applied entry is committed. If the log has it, all entries before it are right as well
// (the log matching property of Raft). There are two good reasons why the log may not have
// the entry:
//
//  1. The log was compacted and begins after the entry.
//  2. The state was installed from a snapshot. Then no entry of the log is known to be right.
//     Raft would keep those after the snapshot (hashicorp/raft #697) and those before it, and
//     this member could send them as committed when it is the leader. Therefore discard is
//     true, and the caller must delete all entries with Empty (section 7 of the Raft paper).
//
// restart is true as well if the log reaches up to index or beyond, but has an entry of another term there.
// A running Raft then relies on entries that will be deleted, and must be started again. If the log ends before
// index, the snapshot is newer than all its entries, and Raft can go on.
//
// If the log lacks the entry for any other reason, the error is ErrMismatch.
func (s *Store) MatchState(index, term uint64, installed bool) (discard, restart bool, err error) {
	first, last, err1 := indexRange(s)
	current, err2 := s.currentTerm()
	if err := errors.Join(err1, err2); err != nil {
		return false, false, fmt.Errorf("compare the raft log with the state: %w", err)
	}

	switch {
	case index == 0 && first <= 1: // nothing was applied yet, and the log is empty (first is 0) or complete
		return false, false, nil
	case first > index+1: // the entries in between are in neither
		return false, false, fmt.Errorf("%w: the state ends at entry %d, but the log starts at entry %d",
			ErrMismatch, index, first)
	case current < term: // the log, with the vote, is an older image
		return false, false, fmt.Errorf("%w: the state is at term %d, but the log is only at term %d",
			ErrMismatch, term, current)
	case first == index+1 || first == 0: // reason 1, or the log was emptied before
		return false, false, nil
	case last >= index: // the log has an entry at index, which must be of the same term
		var l raft.Log
		if err := s.GetLog(index, &l); err != nil {
			return false, false, fmt.Errorf("compare the raft log with the state: %w", err)
		}
		if l.Term == term {
			return false, false, nil
		}
	}

	if !installed {
		return false, false, fmt.Errorf("%w: the state ends at entry %d of term %d, which is missing from the log (entries %d to %d)",
			ErrMismatch, index, term, first, last)
	}
	return true, last >= index, nil // reason 2
}

// Empty deletes all entries of l. Pass the log that Raft uses, so that its cache forgets
// them too.
func Empty(l raft.LogStore) error {
	first, last, err := indexRange(l)
	if err != nil || first == 0 {
		return err
	}
	return l.DeleteRange(first, last)
}
