package simulation

import (
	"maps"
	"math/rand/v2"
	"sync"
	"syscall"

	"github.com/hashicorp/raft"

	"mailraft/store/raftlog"
)

// logDisk is an in-memory stand-in for the Raft log's Bolt database, which
// can't run on a simulated file system. Every change is an atomic transaction.
type logDisk struct {
	mu      sync.Mutex
	logs    map[uint64]raft.Log
	values  map[string]string
	low     uint64
	high    uint64
	pending map[*change]struct{} // transactions that haven't finished syncing
}

// change is a single transaction.
type change struct{ apply func(*logDisk) }

func newLogDisk() *logDisk {
	return &logDisk{logs: map[uint64]raft.Log{}, values: map[string]string{}, pending: map[*change]struct{}{}}
}

// crash returns a copy of d as it would be after a crash. Bolt has a single
// writer, so at most one pending transaction survives.
func (d *logDisk) crash(rng *rand.Rand) *logDisk {
	d.mu.Lock()
	defer d.mu.Unlock()
	c := &logDisk{logs: maps.Clone(d.logs), values: maps.Clone(d.values), low: d.low, high: d.high, pending: map[*change]struct{}{}}
	for x := range d.pending {
		if rng.IntN(2) == 0 {
			x.apply(c)
		}
		break
	}
	return c
}

// updateBounds recomputes the first and last log indexes.
func (d *logDisk) updateBounds() {
	d.low, d.high = 0, 0
	for i := range d.logs {
		if d.low == 0 || i < d.low {
			d.low = i
		}
		d.high = max(d.high, i)
	}
}

// logHandle is one process's reference to a logDisk. It replaces raft-boltdb
// underneath raftlog.Guard.
type logHandle struct {
	*logDisk
	handle *handle
	fatal  func(error)
}

func (l *logHandle) write(apply func(*logDisk)) error {
	c := &change{apply}
	l.mu.Lock()
	l.pending[c] = struct{}{}
	l.mu.Unlock()
	l.handle.disk.syncs.Add(1)
	err := l.handle.sync()
	if err == nil && l.handle.disk.hasFault(diskFull) && !l.handle.exited() {
		err = syscall.ENOSPC
	}
	l.mu.Lock()
	delete(l.pending, c)
	if err == nil {
		apply(l.logDisk) // harmless after a crash, because the disk has moved on to a copy
	}
	l.mu.Unlock()
	if err != nil {
		// Stop the process now. raftlog.Guard would do so too, but not soon
		// enough to keep Raft from panicking if it can't store its term.
		l.fatal(err)
	}
	return nil
}

// FirstIndex implements raft.LogStore.
func (l *logHandle) FirstIndex() (uint64, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.low, nil
}

// LastIndex implements raft.LogStore.
func (l *logHandle) LastIndex() (uint64, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.high, nil
}

// GetLog implements raft.LogStore.
func (l *logHandle) GetLog(index uint64, log *raft.Log) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	e, ok := l.logs[index]
	if !ok {
		return raft.ErrLogNotFound
	}
	*log = e
	return nil
}

// StoreLog implements raft.LogStore.
func (l *logHandle) StoreLog(log *raft.Log) error { return l.StoreLogs([]*raft.Log{log}) }

// StoreLogs implements raft.LogStore.
func (l *logHandle) StoreLogs(logs []*raft.Log) error {
	copies := make([]raft.Log, len(logs))
	for i, e := range logs {
		copies[i] = *e
	}
	return l.write(func(d *logDisk) {
		for _, e := range copies {
			d.logs[e.Index] = e
			d.high = max(d.high, e.Index)
			if d.low == 0 || e.Index < d.low {
				d.low = e.Index
			}
		}
	})
}

// DeleteRange implements raft.LogStore.
func (l *logHandle) DeleteRange(low, high uint64) error {
	return l.write(func(d *logDisk) {
		for i := low; i <= high; i++ {
			delete(d.logs, i)
		}
		d.updateBounds()
	})
}

// Set implements part of raft.StableStore. raftlog.Guard implements the rest.
func (l *logHandle) Set(key, value []byte) error {
	k, v := string(key), string(value)
	return l.write(func(d *logDisk) { d.values[k] = v })
}

// Get returns the value for key, or the same error as raft-boltdb if it's missing.
func (l *logHandle) Get(key []byte) ([]byte, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	v, ok := l.values[string(key)]
	if !ok {
		return nil, raftlog.ErrNotFound
	}
	return []byte(v), nil
}

// Close is a no-op, since the log is in memory.
func (l *logHandle) Close() error { return nil }
