package raftlog

import (
	"bytes"
	"encoding/binary"
	"errors"
)

// This file stores Raft's term and vote, and makes sure that a crash cannot leave half a vote.
//
// Raft v1.7.3 writes a vote under two keys (persistVote in raft.go): first the term with
// SetUint64, then the candidate with Set. After a crash between the two, the new term would
// be stored with the old candidate. Raft would then grant a repeated request of that
// candidate without comparing its log (hashicorp/raft #661).
//
// Therefore the term is kept in memory until the candidate is written, and both become one
// record. Until then, both keys return the old vote.
var (
	keyVoteTerm = []byte("LastVoteTerm")
	keyVoteCand = []byte("LastVoteCand")
	keyVote     = []byte("Vote") // the record: 8 bytes of term, big endian, then the candidate
)

var errNoTerm = errors.New("unsupported Raft library version: vote candidate stored without a term")

// SetUint64 implements raft.StableStore.
func (s *Store) SetUint64(key []byte, val uint64) error {
	if bytes.Equal(key, keyVoteTerm) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.voteTerm, s.votePending = val, true
		return nil
	}
	return s.Set(key, seal(key, binary.BigEndian.AppendUint64(nil, val)))
}

// Set implements raft.StableStore.
func (s *Store) Set(key, val []byte) error {
	if !bytes.Equal(key, keyVoteCand) {
		return s.runWrite("write to the raft store", func() error { return s.db.Set(key, val) })
	}
	s.mu.Lock()
	term, pending := s.voteTerm, s.votePending
	s.votePending = false
	s.mu.Unlock()
	return s.runWrite("write the vote", func() error {
		if !pending {
			return errNoTerm
		}
		vote := append(binary.BigEndian.AppendUint64(nil, term), val...)
		return s.db.Set(keyVote, seal(keyVote, vote))
	})
}

// GetUint64 implements raft.StableStore.
func (s *Store) GetUint64(key []byte) (uint64, error) {
	if bytes.Equal(key, keyVoteTerm) {
		key = keyVote
	}
	s.erasing.RLock()
	defer s.erasing.RUnlock()
	val, err := readSealed(s.db, key)
	if err != nil {
		return 0, err
	}
	return binary.BigEndian.Uint64(val), nil
}

// Get implements raft.StableStore. It returns ErrNotFound unwrapped for a missing key,
// because Raft compares its text.
func (s *Store) Get(key []byte) ([]byte, error) {
	s.erasing.RLock()
	defer s.erasing.RUnlock()
	if !bytes.Equal(key, keyVoteCand) {
		return s.db.Get(key)
	}
	vote, err := readSealed(s.db, keyVote)
	if err != nil {
		return nil, err
	}
	return vote[8:], nil
}

// keyCurrentTerm is the key that Raft uses for its term.
var keyCurrentTerm = []byte("CurrentTerm")

// currentTerm returns the highest term that Raft has stored, or 0.
func (s *Store) currentTerm() (uint64, error) {
	term, err := s.GetUint64(keyCurrentTerm)
	if errors.Is(err, ErrNotFound) {
		return 0, nil
	}
	return term, err
}

// RaiseTerm stores a term as Raft's own, unless that is higher. Raft must not be running.
func (s *Store) RaiseTerm(term uint64) error {
	current, err := s.currentTerm()
	if err != nil || current >= term {
		return err
	}
	return s.SetUint64(keyCurrentTerm, term)
}
