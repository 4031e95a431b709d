package raftlog

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"
)

// ErrMismatch means that the log and the state tables, or the log's two files,
// are inconsistent with each other. This happens when a file is lost or
// replaced with an older copy.
var ErrMismatch = errors.New("the raft log does not match the state")

// MatchState checks that the log is consistent with the state, meaning the
// tables built by applying the log. The two are stored separately, so a crash
// or a restored file can make them disagree. index and term identify the last
// entry applied to the state. fromSnapshot indicates that the state may have
// been installed from another member's snapshot.
//
// If the log contains that entry, the entries are consistent: an applied entry
// is committed, so Raft's log matching property guarantees that all earlier
// entries are correct too. There are two legitimate reasons for the entry to be
// missing:
//
//  1. The log was compacted and starts right after the entry, or is empty.
//     Nothing needs to be done.
//  2. The state was installed from a snapshot, and the log either ends before
//     index or has an entry from another term there. None of the log's entries
//     can then be trusted, but Raft would keep both those before the snapshot
//     and those after it (hashicorp/raft #697), and could replicate them as
//     committed if this member became leader. MatchState sets discard, and the
//     caller must delete all entries with Empty (see section 7 of the Raft
//     paper).
//
// In the second case, restart is also set if the log has an entry from another
// term at index. A running Raft instance depends on entries that are about to
// be deleted, so it must be restarted. If the log ends before index, the
// snapshot supersedes all of it and Raft can continue.
//
// The error wraps ErrMismatch if the entry is missing for any other reason, or
// if Raft's stored current term is lower than term.
func (s *Store) MatchState(index, term uint64, fromSnapshot bool) (discard, restart bool, err error) {
	first, last, err1 := indexRange(s)
	currentTerm, err2 := s.currentTerm()
	if err := errors.Join(err1, err2); err != nil {
		return false, false, fmt.Errorf("compare the raft log with the state: %w", err)
	}

	switch {
	case index == 0 && first <= 1: // nothing applied yet, and the log is empty or starts at entry 1
		return false, false, nil
	case first > index+1: // gap between the state and the log
		return false, false, fmt.Errorf("%w: the state ends at entry %d, but the log starts at entry %d",
			ErrMismatch, index, first)
	case currentTerm < term: // the log's files are older than the state
		return false, false, fmt.Errorf("%w: the state is at term %d, but the log is only at term %d",
			ErrMismatch, term, currentTerm)
	case first == index+1 || first == 0: // compacted (case 1), or already emptied
		return false, false, nil
	case last >= index: // the entry at index must have the same term
		var l raft.Log
		if err := s.GetLog(index, &l); err != nil {
			return false, false, fmt.Errorf("compare the raft log with the state: %w", err)
		}
		if l.Term == term {
			return false, false, nil
		}
	}

	// The log ends before index, or has an entry from another term there.
	if !fromSnapshot {
		return false, false, fmt.Errorf("%w: the state ends at entry %d of term %d, which is missing from the log (entries %d to %d)",
			ErrMismatch, index, term, first, last)
	}
	return true, last >= index, nil // installed snapshot (case 2)
}

// Empty deletes all entries in l. Pass the same LogStore that Raft uses, so
// that its cache is invalidated too.
//
// Deleting a long log in one transaction would trip the watchdog, so Empty works
// in batches from the end. If it's interrupted, the rest of the log still lacks
// the snapshot's last entry, and MatchState discards it again.
func Empty(l raft.LogStore) error {
	first, last, err := indexRange(l)
	if err != nil || first == 0 {
		return err
	}

	const batch = 10 * deleteBatch // larger, because no appends are waiting
	for ; last-first >= batch; last -= batch {
		if err := l.DeleteRange(last-batch+1, last); err != nil {
			return err
		}
	}
	return l.DeleteRange(first, last)
}
