package raftlog

import (
	"bytes"
	"encoding/binary"
	"errors"
)

// This file stores Raft's term and vote, and ensures that a crash can't leave a
// vote half written.
//
// Raft v1.7.3 writes a vote in two steps (persistVote in raft.go): the term
// with SetUint64, then the candidate with Set. A crash in between would pair
// the new term with the old candidate. If that candidate then requested a vote
// in the new term, Raft would believe it had already voted for it, and would
// grant the request without comparing logs (hashicorp/raft #661).
//
// To prevent this, we hold the term in memory until the candidate arrives, and
// write both as a single record. Raft's two keys are never stored themselves.
// Reads of either one are served from that record, so they return the old vote
// until the candidate arrives.
var (
	keyVoteTerm = []byte("LastVoteTerm")
	keyVoteCand = []byte("LastVoteCand")
	keyVote     = []byte("Vote") // combined record: the term as a big-endian uint64, then the candidate
)

var errNoTerm = errors.New("unsupported Raft library version: vote candidate stored without a term")

// SetUint64 implements raft.StableStore. A vote's term isn't written until the
// matching call to Set. Other values are written immediately, with a checksum
// added by seal.
func (s *Store) SetUint64(key []byte, val uint64) error {
	if bytes.Equal(key, keyVoteTerm) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.voteTerm, s.votePending = val, true
		return nil
	}
	return s.Set(key, seal(key, binary.BigEndian.AppendUint64(nil, val)))
}

// Set implements raft.StableStore. Raft only calls it with a vote's candidate,
// which is written together with the term from the preceding call to SetUint64.
// Values for other keys are stored as is, so they must already include a
// checksum, as those from SetUint64 do.
func (s *Store) Set(key, val []byte) error {
	if !bytes.Equal(key, keyVoteCand) {
		return s.runWrite("write to the raft store", func() error { return s.backend.Set(key, val) })
	}
	s.mu.Lock()
	term, pending := s.voteTerm, s.votePending
	s.votePending = false
	s.mu.Unlock()
	return s.runWrite("write the vote", func() error {
		// Return this from inside runWrite so that it's fatal, like a failed write.
		if !pending {
			return errNoTerm
		}
		vote := append(binary.BigEndian.AppendUint64(nil, term), val...)
		return s.backend.Set(keyVote, seal(keyVote, vote))
	})
}

// GetUint64 implements raft.StableStore.
func (s *Store) GetUint64(key []byte) (uint64, error) {
	if bytes.Equal(key, keyVoteTerm) {
		key = keyVote
	}
	s.backendMu.RLock()
	defer s.backendMu.RUnlock()
	val, err := readSealed(s.backend, key)
	if err != nil {
		return 0, err
	}
	return binary.BigEndian.Uint64(val), nil
}

// Get implements raft.StableStore. It verifies and removes the checksum only
// for a vote's candidate. Other values are returned as stored. For a missing
// key, it returns ErrNotFound unwrapped, because Raft compares the error's
// text.
func (s *Store) Get(key []byte) ([]byte, error) {
	s.backendMu.RLock()
	defer s.backendMu.RUnlock()
	if !bytes.Equal(key, keyVoteCand) {
		return s.backend.Get(key)
	}
	vote, err := readSealed(s.backend, keyVote)
	if err != nil {
		return nil, err
	}
	return vote[8:], nil
}

var keyCurrentTerm = []byte("CurrentTerm")

// currentTerm returns Raft's stored term, or 0 if there is none.
func (s *Store) currentTerm() (uint64, error) {
	term, err := s.GetUint64(keyCurrentTerm)
	if errors.Is(err, ErrNotFound) {
		return 0, nil
	}
	return term, err
}

// RaiseTerm sets Raft's current term to term, unless it's already at least that
// high. It restores the term of a member whose corrupt log was discarded. Raft
// must not be running.
func (s *Store) RaiseTerm(term uint64) error {
	current, err := s.currentTerm()
	if err != nil || current >= term {
		return err
	}
	return s.SetUint64(keyCurrentTerm, term)
}
