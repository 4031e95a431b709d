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

// asyncLog wraps Raft's log and stable stores so that a leader can write
// commands to disk in parallel with replicating them (section 10.2.1 of
// Ongaro's dissertation). This takes one sync off the latency of every
// proposal. StoreLogs adds the entries to a queue, and they stay there until
// writeQueue has written them. Reads find them in the queue until then.
//
// Raft assumes that an entry is durable once StoreLogs returns, so it may
// consider the entry committed too early. We hide such a commit from everything
// outside Raft until the local write finishes: durableMachine delays applying
// the entry, and limitToWritten caps the commit index that we send to other
// members. DESIGN.md lists the Raft behavior that this relies on.
type asyncLog struct {
	raft.LogStore
	raft.StableStore
	isLeader func() bool // only called on Raft's main goroutine
	mayVote  voteCheck   // nil allows all votes
	voteTerm uint64      // term of the vote being stored; only used on Raft's main goroutine

	// lastWriteDuration is the time.Duration of the last synchronous write. A
	// follower uses it to avoid blaming the leader when its own disk is slow
	// too.
	lastWriteDuration atomic.Int64

	mu      sync.Mutex
	changed sync.Cond   // signaled when queue, err or stopped changes
	queue   []*raft.Log // the end of the log that isn't on disk yet; indexes are consecutive
	err     error       // first background write error; all later writes return it
	stopped bool
}

// voteCheck returns an error if this member must not vote for the candidate.
// See Config.MayVote.
type voteCheck func(term uint64, candidate raft.ServerAddress) error

const (
	maxQueue = 1024 // queued entries before StoreLogs blocks
	maxBatch = 64   // entries per write, same as Raft
)

func newAsyncLog(log raft.LogStore, stable raft.StableStore, isLeader func() bool, mayVote voteCheck) *asyncLog {
	a := &asyncLog{LogStore: log, StableStore: stable, isLeader: isLeader, mayVote: mayVote}
	a.changed.L = &a.mu
	return a
}

// writeQueue writes queued entries to disk, and runs in a goroutine started by
// [Start]. It returns after a write error, or once stop has been called and the
// queue is empty.
func (a *asyncLog) writeQueue() {
	a.mu.Lock()
	defer a.mu.Unlock()

	for {
		for len(a.queue) == 0 && !a.stopped {
			a.changed.Wait()
		}
		if len(a.queue) == 0 || a.err != nil {
			return
		}

		batch := a.queue[:min(len(a.queue), maxBatch)]
		a.mu.Unlock()
		runtime.Gosched() // let Raft send the entries before the sync ties up a CPU
		err := a.LogStore.StoreLogs(batch)
		a.mu.Lock()

		if err == nil {
			a.queue = a.queue[len(batch):]
		}
		a.err = err
		a.changed.Broadcast()
	}
}

// stop tells writeQueue to return once the queue is empty. Raft must be shut
// down first, because entries queued later might never be written.
func (a *asyncLog) stop() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.stopped = true
	a.changed.Broadcast()
}

// isPending reports whether any entry at or before index is still waiting to be
// written. The caller must hold a.mu.
func (a *asyncLog) isPending(index uint64) bool { return len(a.queue) > 0 && a.queue[0].Index <= index }

// limitToWritten lowers index, if necessary, to exclude entries that are still
// waiting to be written.
func (a *asyncLog) limitToWritten(index uint64) uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.isPending(index) {
		return a.queue[0].Index - 1
	}
	return index
}

// waitFor blocks until every entry up to and including index is on disk, or a
// write fails.
func (a *asyncLog) waitFor(index uint64) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	for a.isPending(index) && a.err == nil {
		a.changed.Wait()
	}
	return a.err
}

// waitAll blocks until the queue is empty or a write fails.
func (a *asyncLog) waitAll() error { return a.waitFor(math.MaxUint64) }

// StoreLogs implements raft.LogStore. On the leader, a batch that contains only
// commands is queued and written in the background. Everything else is written
// synchronously, after the queue. That includes configuration changes, because
// Raft acts on them as soon as it considers them committed.
func (a *asyncLog) StoreLogs(logs []*raft.Log) error {
	notCommand := func(l *raft.Log) bool { return l.Type != raft.LogCommand }
	if !a.isLeader() || slices.ContainsFunc(logs, notCommand) {
		if err := a.waitAll(); err != nil {
			return err
		}
		began := time.Now()
		err := a.LogStore.StoreLogs(logs)
		a.lastWriteDuration.Store(int64(time.Since(began)))
		return err
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	for len(a.queue) >= maxQueue && a.err == nil {
		a.changed.Wait()
	}
	if a.err != nil {
		return a.err // Raft discards these entries, so don't queue them
	}

	a.queue = append(a.queue, logs...)
	a.changed.Broadcast()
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

// Set implements raft.StableStore. Raft uses Set and SetUint64 to store votes
// and terms. Both flush the queue first, because a former leader must only
// acknowledge entries to its successor if they're on disk.
//
// Set also enforces mayVote. Raft always stores a vote before casting it, even
// a vote for itself, so returning an error here prevents the vote.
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

// Raft stores a vote under two keys: first the term, then the candidate's address.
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

// durableMachine wraps a Machine so that entries aren't applied until asyncLog
// has written them to the local disk. It doesn't need to wrap Apply, because
// Raft always uses ApplyBatch instead if the machine has it.
type durableMachine struct {
	Machine
	log *asyncLog
}

// ApplyBatch implements raft.BatchingFSM.
func (m durableMachine) ApplyBatch(logs []*raft.Log) []any {
	if err := m.log.waitFor(logs[len(logs)-1].Index); err != nil {
		results := make([]any, len(logs))
		for i := range results {
			results[i] = err // the proposer is told that the entry may or may not be committed
		}
		return results
	}
	return m.Machine.ApplyBatch(logs)
}
