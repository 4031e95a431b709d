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

// All members must have the same state, but they apply entries at different moments, so their present states cannot be
// compared. Instead a Mark command is put into the log, and each member hashes its state at exactly that entry. The hash
// is computed in the background from a view, so further entries are applied meanwhile.

// StateHash is the computation of the hash at one Mark.
type StateHash struct {
	Done       chan struct{} // closed when the other fields are set
	IsComplete bool          // false if StopHashing has ended the computation
	MarkHash
}

// MarkHash is the hash of the state at a Mark.
type MarkHash struct {
	Index uint64            `cbor:"Index"` // the Mark has this log index
	At    mail.Time         `cbor:"At"`    // the leader has written this time into the Mark
	Sum   [sha256.Size]byte `cbor:"Sum"`   // SHA-256 of all replicated rows
}

// hashes has the computations for the latest Mark commands.
type hashes struct {
	isStopped atomic.Bool
	running   atomic.Int32   // number of computations that have not ended
	wg        sync.WaitGroup // it waits for the running computations

	mu        sync.Mutex
	recent    []*StateHash // guarded by mu; oldest first
	forgotten uint64       // guarded by mu; hashes up to this log index are of a state that was replaced
}

const (
	hashesKept = 64 // computations that HashAt remembers

	// hashesStored is how many hashes outlast a restart. Members finish a hash at different times, so a comparison
	// may need an older one.
	hashesStored = 4
	rowHashes    = "hashes" // own row with these hashes
)

// startHash starts to compute the hash of the present state, which ends with a Mark.
func (f *FSM) startHash(index uint64, at mail.Time) {
	h := &f.hashes
	s := &StateHash{Done: make(chan struct{}), MarkHash: MarkHash{Index: index, At: at}}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.recent = append(h.recent, s)
	if len(h.recent) > hashesKept {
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

// storeHash adds a hash to those that StoredHashes returns.
func (f *FSM) storeHash(hash MarkHash) {
	f.hashes.mu.Lock()
	defer f.hashes.mu.Unlock()
	if hash.Index <= f.hashes.forgotten {
		return
	}

	stored := append(f.readHashes(), hash)
	slices.SortFunc(stored, func(a, b MarkHash) int { return cmp.Compare(b.Index, a.Index) })
	row, err := tables.Enc.Marshal(stored[:min(len(stored), hashesStored)])
	if err != nil {
		f.fatal(fmt.Errorf("encode hash at entry %d: %w", hash.Index, err))
	}
	f.SetOwn(rowHashes, row)
}

// forgetHashes deletes the stored hashes before a snapshot replaces the state, because they say nothing about the new rows.
func (f *FSM) forgetHashes() {
	f.hashes.mu.Lock()
	defer f.hashes.mu.Unlock()
	f.hashes.forgotten, _ = f.Applied()
	f.SetOwn(rowHashes, nil)
}

// StoredHashes returns the latest complete hashes of this member's state, the newest first. It returns none after
// StopHashing, because a comparison at their old marks would hide a newer difference among the other members.
func (f *FSM) StoredHashes() []MarkHash {
	if f.hashes.isStopped.Load() {
		return nil
	}
	return f.readHashes()
}

func (f *FSM) readHashes() (stored []MarkHash) {
	row, _ := f.Own(rowHashes)
	if tables.Dec.Unmarshal(row, &stored) != nil {
		return nil // the row is missing or empty
	}
	return stored
}

// HashAt returns the hash of the state at the Mark with this log index. It returns nil if there
// is none, because the Mark was applied before the process started, was skipped by a snapshot,
// or is older than the latest hashesKept.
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

// IsReadyToHash reports whether hashing is allowed, and no hash is being computed.
func (f *FSM) IsReadyToHash() bool { return !f.hashes.isStopped.Load() && f.hashes.running.Load() == 0 }

// StopHashing ends the running computations, and keeps later ones from reading the state.
func (f *FSM) StopHashing() { f.hashes.isStopped.Store(true) }
