package fsm

import (
	"crypto/sha256"
	"sync"

	"mailraft/fsm/tables"
)

// StateHash lets operators verify that all members have the same state. Members apply entries at different
// moments, so their present states cannot be compared. Instead a Mark command is put into the log, and
// each member hashes its state at exactly that entry.
type StateHash struct {
	Done  chan struct{}     // closed when Sum is set
	Sum   [sha256.Size]byte // SHA-256 of all replicated rows
	index uint64            // the Mark has this log index
}

// hashes has the hashes at the latest Mark commands. Each is computed in the background, from a
// view that was opened when the Mark was applied.
type hashes struct {
	mu     sync.Mutex
	recent []*StateHash   // guarded by mu; oldest first
	wg     sync.WaitGroup // it waits for the running computations
}

// hashesKept is how many hashes are remembered.
const hashesKept = 64

// compute starts to compute the hash of a view in the background. It closes the view
// afterwards. index is the log index of the Mark.
func (h *hashes) compute(v *tables.View, index uint64) {
	s := &StateHash{Done: make(chan struct{}), index: index}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.recent = append(h.recent, s)
	if len(h.recent) > hashesKept {
		h.recent = h.recent[1:]
	}
	h.wg.Go(func() {
		defer v.Close()
		s.Sum = v.Hash()
		close(s.Done)
	})
}

// HashAt returns the hash of the state at the Mark with this log index. It returns nil if there
// is none, because the Mark was applied before the process started, was skipped by a snapshot,
// or is older than the latest hashesKept.
func (f *FSM) HashAt(index uint64) *StateHash {
	f.hashes.mu.Lock()
	defer f.hashes.mu.Unlock()
	for _, s := range f.hashes.recent {
		if s.index == index {
			return s
		}
	}
	return nil
}
