package cluster

import (
	"math"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// asyncLog is the log that Raft uses. While this member leads, it writes commands to disk
// while Raft already sends them to the followers (section 10.2.1 of Ongaro's dissertation).
// This saves one sync before each answer.
//
// Raft believes that the leader has written these entries, and may count them as committed
// too early. Therefore nothing outside Raft learns that an entry is committed before it is
// on this disk: durableMachine delays applying the entry, and limitToWritten lowers the commit
// index that this member sends. DESIGN.md says on which behavior of Raft this depends.
type asyncLog struct {
	raft.LogStore
	raft.StableStore
	leads    func() bool // called only in Raft's main goroutine
	mayVote  voteCheck   // nil allows every vote
	voteTerm uint64      // of the vote that Raft is storing; used only in its main goroutine

	writeTime atomic.Int64 // how long the last write took that Raft has waited for, as a time.Duration

	mu    sync.Mutex
	moved sync.Cond   // signalled when queue, err or ended changes
	queue []*raft.Log // entries that are not on disk yet
	err   error       // the first failure; nothing is written after it
	ended bool
}

// voteCheck returns an error if this member must not vote for the candidate; see Config.MayVote.
type voteCheck func(term uint64, candidate raft.ServerAddress) error

const (
	queueMax = 1024 // entries in the queue; when it is full, Raft waits for the disk
	batchMax = 64   // entries in one write, as in Raft
)

func newAsyncLog(log raft.LogStore, stable raft.StableStore, leads func() bool, mayVote voteCheck) *asyncLog {
	a := &asyncLog{LogStore: log, StableStore: stable, leads: leads, mayVote: mayVote}
	a.moved.L = &a.mu
	return a
}

// writeQueue writes the entries to disk until stop is called.
func (a *asyncLog) writeQueue() {
	a.mu.Lock()
	defer a.mu.Unlock()

	for {
		for len(a.queue) == 0 && !a.ended {
			a.moved.Wait()
		}
		if len(a.queue) == 0 || a.err != nil {
			return
		}

		batch := a.queue[:min(len(a.queue), batchMax)]
		a.mu.Unlock()
		runtime.Gosched() // let Raft send the entries first, because the sync blocks a processor
		err := a.LogStore.StoreLogs(batch)
		a.mu.Lock()

		if err == nil {
			a.queue = a.queue[len(batch):]
		}
		a.err = err
		a.moved.Broadcast()
	}
}

// stop ends writeQueue when all entries are written.
func (a *asyncLog) stop() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.ended = true
	a.moved.Broadcast()
}

// isPending reports whether an entry up to index is not on disk yet. The caller must hold
// mu.
func (a *asyncLog) isPending(index uint64) bool { return len(a.queue) > 0 && a.queue[0].Index <= index }

// limitToWritten returns index, or the last entry on disk if that is less.
func (a *asyncLog) limitToWritten(index uint64) uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.isPending(index) {
		return a.queue[0].Index - 1
	}
	return index
}

// waitFor waits until all entries up to index are on disk.
func (a *asyncLog) waitFor(index uint64) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	for a.isPending(index) && a.err == nil {
		a.moved.Wait()
	}
	return a.err
}

// waitAll waits until all entries are on disk.
func (a *asyncLog) waitAll() error { return a.waitFor(math.MaxUint64) }

// StoreLogs implements raft.LogStore. It queues commands that Raft appends as the leader.
// Other entries, and entries from another leader, are on disk when it returns. So are
// configurations, because Raft uses them as soon as it counts them as committed.
func (a *asyncLog) StoreLogs(logs []*raft.Log) error {
	isOther := func(l *raft.Log) bool { return l.Type != raft.LogCommand }
	if !a.leads() || slices.ContainsFunc(logs, isOther) {
		if err := a.waitAll(); err != nil {
			return err
		}
		began := time.Now()
		err := a.LogStore.StoreLogs(logs)
		a.writeTime.Store(int64(time.Since(began)))
		return err
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	for len(a.queue) >= queueMax && a.err == nil {
		a.moved.Wait()
	}
	if a.err != nil {
		return a.err // Raft drops these entries, so they must not be in the queue
	}

	a.queue = append(a.queue, logs...)
	a.moved.Broadcast()
	return nil
}

// StoreLog implements raft.LogStore.
func (a *asyncLog) StoreLog(l *raft.Log) error { return a.StoreLogs([]*raft.Log{l}) }

// DeleteRange implements raft.LogStore.
func (a *asyncLog) DeleteRange(lo, hi uint64) error {
	if err := a.waitFor(hi); err != nil {
		return err
	}
	return a.LogStore.DeleteRange(lo, hi)
}

// GetLog implements raft.LogStore.
func (a *asyncLog) GetLog(index uint64, l *raft.Log) error {
	a.mu.Lock()
	n := len(a.queue)
	isQueued := n > 0 && index >= a.queue[0].Index && index <= a.queue[n-1].Index
	if isQueued {
		*l = *a.queue[index-a.queue[0].Index]
		a.mu.Unlock()
		return nil
	}
	a.mu.Unlock()
	return a.LogStore.GetLog(index, l)
}

// LastIndex implements raft.LogStore.
func (a *asyncLog) LastIndex() (uint64, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if n := len(a.queue); n > 0 {
		return a.queue[n-1].Index, nil
	}
	return a.LogStore.LastIndex()
}

// Set implements raft.StableStore. Raft calls it to store a vote or a new term. Before
// that, all queued entries must be on disk, because a follower confirms entries to the new
// leader.
//
// Raft gives no vote, not even to this member, before it has stored it. So this is where a
// vote is refused.
func (a *asyncLog) Set(key, value []byte) error {
	if a.mayVote != nil && string(key) == keyVoteCandidate {
		if err := a.mayVote(a.voteTerm, raft.ServerAddress(value)); err != nil {
			return err
		}
	}
	if err := a.waitAll(); err != nil {
		return err
	}
	return a.StableStore.Set(key, value)
}

// Keys under which Raft stores a vote: first the term, then the address of the candidate.
const (
	keyVoteTerm      = "LastVoteTerm"
	keyVoteCandidate = "LastVoteCand"
)

// SetUint64 implements raft.StableStore. See Set.
func (a *asyncLog) SetUint64(key []byte, value uint64) error {
	if string(key) == keyVoteTerm {
		a.voteTerm = value
	}
	if err := a.waitAll(); err != nil {
		return err
	}
	return a.StableStore.SetUint64(key, value)
}

// durableMachine is the state machine that Raft uses. It applies an entry only when it is
// on disk.
type durableMachine struct {
	Machine
	log *asyncLog
}

// ApplyBatch implements raft.BatchingFSM.
func (m durableMachine) ApplyBatch(logs []*raft.Log) []any {
	if err := m.log.waitFor(logs[len(logs)-1].Index); err != nil {
		results := make([]any, len(logs))
		for i := range results {
			results[i] = err // not a []byte, so readOutcome reports an unknown result
		}
		return results
	}
	return m.Machine.ApplyBatch(logs)
}
