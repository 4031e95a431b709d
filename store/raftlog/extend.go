package raftlog

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"
)

// Extend appends logs in a new term without holding an election, and sets each
// entry's Index and Term. It is used when recovering without a quorum or
// restoring a backup. In both cases the old cluster is being abandoned, so
// there is no leader to append the entries and this log is authoritative. Raft
// must not be running.
//
// index and term identify the last entry applied to the state, which the log
// may no longer contain. The new entries follow that entry or the end of the
// log, whichever is later, and their term is higher than any this member has
// seen. The append is atomic, even across a crash.
func (s *Store) Extend(index, term uint64, logs []*raft.Log) error {
	last, err1 := s.LastIndex()
	current, err2 := s.currentTerm()
	if err := errors.Join(err1, err2); err != nil {
		return fmt.Errorf("extend the raft log: %w", err)
	}
	if last > 0 {
		var l raft.Log
		if err := s.GetLog(last, &l); err != nil {
			return fmt.Errorf("extend the raft log: %w", err)
		}
		term = max(term, l.Term)
	}
	term = max(term, current) + 1
	index = max(last, index)
	// Store the term first. If we crash before the append, the only effect is
	// that the next election skips a term.
	if err := s.SetUint64(keyCurrentTerm, term); err != nil {
		return err
	}
	for i, l := range logs {
		l.Index, l.Term = index+1+uint64(i), term
	}
	return s.StoreLogs(logs)
}
