package raftlog

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"
)

// Extend appends entries in a new term, although no leader was elected in it. Recovery without a majority and the
// restore of a backup need this: the old boundary is given up, so there is no leader that could append the entries, and
// this log alone decides. Raft must not be running.
//
// index and term are those of the last applied entry, because the log may be empty. After a
// crash, either all entries are in the log or none.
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
	// The term is stored first. If a crash prevents the append, the higher term does no harm: the
	// next election skips a term.
	if err := s.SetUint64(keyCurrentTerm, term); err != nil {
		return err
	}
	for i, l := range logs {
		l.Index, l.Term = index+1+uint64(i), term
	}
	return s.StoreLogs(logs)
}
