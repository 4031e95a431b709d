package fsm

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// State hashes detect members that have diverged. Members apply entries at
// different times, so we can't simply compare their current states. Instead, a
// Mark command goes into the log, and each member hashes its state as of that
// entry. The hash is computed from a view in the background, so it doesn't hold
// up later entries.

// StateHash is a hash computation for one Mark, which may still be running.
type StateHash struct {
	Done       chan struct{} // closed once Sum and IsComplete are set
	IsComplete bool          // false if canceled by StopHashing
	MarkHash
}

// MarkHash is the hash of the state at a Mark.
type MarkHash struct {
	Index uint64            `cbor:"Index"` // the Mark's log index
	At    mail.Time         `cbor:"At"`    // the Mark's timestamp
	Sum   [sha256.Size]byte `cbor:"Sum"`   // SHA-256 of all replicated rows
}

// hashes tracks the computations for recent Marks.
type hashes struct {
	isStopped atomic.Bool
	running   atomic.Int32 // number of computations in progress
	wg        sync.WaitGroup

	mu           sync.Mutex
	recent       []*StateHash // guarded by mu; oldest first
	staleThrough uint64       // guarded by mu; hashes up to this log index predate an installed snapshot
}

const (
	maxRecentHashes = 64 // computations available to HashAt

	// maxStoredHashes is the number of hashes that survive a restart. Members
	// finish hashing at different times, so a comparison may need an older one.
	maxStoredHashes = 4
	rowHashes       = "hashes" // name of the local (unreplicated) row that stores them
)

// startHash starts hashing the state in the background. The Mark at index must
// be the last entry written to the state, since we hash a view of it as it is
// now.
func (f *FSM) startHash(index uint64, at mail.Time) {
	h := &f.hashes
	s := &StateHash{Done: make(chan struct{}), Index: index, At: at}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.recent = append(h.recent, s)
	if len(h.recent) > maxRecentHashes {
		h.recent = h.recent[1:]
	}

	v := f.View()
	h.running.Add(1)
	h.wg.Go(func() {
		defer close(s.Done)
		defer h.running.Add(-1)
		defer v.Close()
		s.Sum, s.IsComplete = v.HashUntil(h.isStopped.Load)
		if s.IsComplete {
			f.storeHash(s.MarkHash)
		}
	})
}

// storeHash saves hash for StoredHashes, discarding the oldest one if necessary.
func (f *FSM) storeHash(hash MarkHash) {
	f.hashes.mu.Lock()
	defer f.hashes.mu.Unlock()
	if hash.Index <= f.hashes.staleThrough {
		return
	}

	stored := append(f.readHashes(), hash)
	slices.SortFunc(stored, func(a, b MarkHash) int { return cmp.Compare(b.Index, a.Index) })
	row, err := tables.Enc.Marshal(stored[:min(len(stored), maxStoredHashes)])
	if err != nil {
		f.fatal(fmt.Errorf("encode hash at entry %d: %w", hash.Index, err))
	}
	f.SetLocalRow(rowHashes, row)
}

// clearHashes deletes the stored hashes before a snapshot replaces the rows
// they were computed from. It also keeps computations that are still running
// from storing theirs.
func (f *FSM) clearHashes() {
	f.hashes.mu.Lock()
	defer f.hashes.mu.Unlock()
	f.hashes.staleThrough, _ = f.Applied()
	f.SetLocalRow(rowHashes, nil)
}

// StoredHashes returns this member's most recent completed hashes, newest
// first.
//
// It returns nil after StopHashing. Members are compared at a Mark that they
// have in common, so a member that no longer hashes would hold the comparison
// back at an old Mark, hiding any more recent divergence among the others.
func (f *FSM) StoredHashes() []MarkHash {
	if f.hashes.isStopped.Load() {
		return nil
	}
	return f.readHashes()
}

func (f *FSM) readHashes() (stored []MarkHash) {
	row, _ := f.LocalRow(rowHashes)
	if tables.Dec.Unmarshal(row, &stored) != nil {
		return nil // missing or empty row
	}
	return stored
}

// HashAt returns the hash computation for the Mark at the given log index. It
// returns nil if that Mark was applied before the process started, was skipped
// by a snapshot, or is no longer among the last maxRecentHashes.
func (f *FSM) HashAt(index uint64) *StateHash {
	f.hashes.mu.Lock()
	defer f.hashes.mu.Unlock()
	for _, s := range f.hashes.recent {
		if s.Index == index {
			return s
		}
	}
	return nil
}

// IsReadyToHash reports whether hashing is enabled and no computation is running.
func (f *FSM) IsReadyToHash() bool { return !f.hashes.isStopped.Load() && f.hashes.running.Load() == 0 }

// StopHashing cancels any running computations and prevents future ones from
// reading the state. It can't be undone, and doesn't wait for them to exit.
// It's used at shutdown, and when the state is known to be corrupt, since
// hashing reads every row.
func (f *FSM) StopHashing() { f.hashes.isStopped.Store(true) }
