package raftlog

import (
	"errors"
	"fmt"
	"io/fs"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"
)

// journal is a write-ahead log in front of bbolt that speeds up appends. It
// wraps the bbolt database and implements the same Bolt interface, presenting
// the two files as a single log.
//
// Appending to bbolt writes several pages and takes two sequential syncs.
// Appending to the journal writes one record, called a frame, and takes one
// sync that doesn't touch file metadata. When the journal is full, a checkpoint
// moves its entries to bbolt in a single transaction. Until then, they're also
// kept in memory for reads. The term and vote bypass the journal.
//
// The file has a fixed length and two mirrored halves (see frame.go). After a
// checkpoint, writing restarts at the beginning of each half. A generation
// number distinguishes new frames from the stale ones that follow them.
type journal struct {
	Bolt
	file      vfs.File
	salt      uint64      // secret included in each frame, so that message data can't pass for a frame
	recovered []*raft.Log // entries that open moved to bbolt, kept so that Store can count their sizes

	// writeLock is held while changing the entries in either file, and guards
	// the next four fields. It's a channel because it's held across syncs, and
	// waiting for a sync.Mutex would stop the virtual clock (testing/synctest)
	// in lab/simulation.
	writeLock  chan struct{}
	generation uint64 // incremented by each checkpoint
	end        int64  // offset of the next frame within each half
	buf        []byte // reused for each frame
	err        error  // the first failure; no writes happen once it's set

	mu   sync.RWMutex
	tail []*raft.Log // entries not yet in bbolt; modifying it requires both writeLock and mu
}

const (
	journalHalf = 512 << 10
	// maxFrame is the size limit for a frame, in bytes. Larger appends go
	// directly to bbolt, whose cost depends more on the number of appends than
	// on their size.
	maxFrame = journalHalf / 8
)

// keyHasJournal is set in bbolt when the journal is created. It lets us detect a
// database that has lost its journal, and a journal that has lost its database.
var keyHasJournal = []byte("Journal")

// WithJournal wraps db with the journal at path in fs, creating the file if
// necessary. Any entries left in the journal by the previous run are moved to
// db. salt must be random, secret and different for every run. It's only used
// for writing, since recovery reads the previous salt from the file.
func WithJournal(db Bolt, fs vfs.FS, path string, salt uint64) (Bolt, error) {
	j, err := openJournal(db, fs, path, salt)
	if err != nil {
		return nil, err
	}
	return j, nil
}

// openJournal is like WithJournal, but returns the concrete type so that Store
// can read the recovered field.
func openJournal(db Bolt, fs vfs.FS, path string, salt uint64) (*journal, error) {
	j := &journal{Bolt: db, salt: salt, writeLock: make(chan struct{}, 1)}
	if err := j.open(fs, path); err != nil {
		if j.file != nil {
			err = errors.Join(err, j.file.Close())
		}
		return nil, fmt.Errorf("open journal %s: %w", path, err)
	}
	return j, nil
}

// open opens or creates the journal file, and checks that it belongs with the
// database. It then moves any entries left by the previous run to bbolt, so
// that the journal starts out empty.
func (j *journal) open(fs vfs.FS, path string) error {
	expected, exists, err := statJournal(j.Bolt, fs, path)
	if err != nil {
		return err
	}

	if !exists {
		if err := createJournal(fs, path); err != nil {
			return err
		}
	}
	if j.file, err = fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified); err != nil {
		return err
	}

	generation, logs, err := readJournal(j.file)
	if err != nil {
		return err
	}
	j.generation = generation
	if !expected {
		// This database has never had a journal, so these entries must belong
		// to another one.
		if len(logs) > 0 {
			return fmt.Errorf("%w: the journal belongs to another log", ErrMismatch)
		}
		// Only the key's presence matters. The value is a placeholder.
		if err := j.Set(keyHasJournal, seal(keyHasJournal, make([]byte, 8))); err != nil {
			return err
		}
	}

	if j.recovered, err = missingInBolt(j.Bolt, logs); err != nil {
		return err
	}
	j.tail = j.recovered
	return j.checkpoint()
}

// statJournal reports whether db has recorded having a journal (expected), and
// whether the file at path exists. It returns ErrDamaged if an expected journal
// is missing.
func statJournal(db Bolt, fsys vfs.FS, path string) (expected, exists bool, err error) {
	_, err = readSealed(db, keyHasJournal)
	if err != nil && !errors.Is(err, ErrNotFound) {
		return false, false, err
	}
	expected = err == nil
	_, err = fsys.Stat(path)
	switch {
	case err == nil:
		return expected, true, nil
	case !errors.Is(err, fs.ErrNotExist):
		return expected, false, err
	case expected:
		return true, false, corruptionErrorf("the journal file is missing")
	}
	return false, false, nil
}

// missingInBolt returns the journal entries in logs that come after the end of
// db, or all of them if db is empty. It returns ErrMismatch if the journal and
// db have different terms for the same index, and ErrDamaged if there's a gap
// between the end of db and the journal's entries.
func missingInBolt(db Bolt, logs []*raft.Log) ([]*raft.Log, error) {
	first, last, err := indexRange(db)
	if err != nil {
		return nil, err
	}
	for i, l := range logs {
		switch {
		case last == 0 || l.Index == last+1:
			return logs[i:], nil
		case l.Index > last:
			return nil, corruptionErrorf("entries %d to %d are missing", last+1, l.Index-1)
		case l.Index < first:
			continue // already trimmed from the start of the log
		}
		var have raft.Log
		if err := db.GetLog(l.Index, &have); err != nil {
			return nil, corruptionErrorf("entry %d cannot be read: %w", l.Index, err)
		}
		if have.Term != l.Term {
			return nil, fmt.Errorf("%w: entry %d has term %d in the journal, but term %d in the log",
				ErrMismatch, l.Index, l.Term, have.Term)
		}
	}
	return nil, nil
}

// StoreLog implements raft.LogStore.
func (j *journal) StoreLog(l *raft.Log) error { return j.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore. The entries are durable when it returns
// successfully.
func (j *journal) StoreLogs(logs []*raft.Log) error {
	return j.update(func() error {
		isContiguous, err := j.isContiguous(logs)
		if err != nil {
			return err
		}

		// Bypass the journal if the entries follow a gap or are too large for a
		// frame. Move the earlier entries first, so that bbolt gets them in
		// order.
		if !isContiguous || frameLen(logs) > maxFrame {
			if err := j.moveToBolt(); err != nil {
				return err
			}
			return j.Bolt.StoreLogs(logs)
		}

		j.buf = appendFrame(j.buf[:0], logs)
		if j.end+int64(len(j.buf)) > journalHalf {
			if err := j.checkpoint(); err != nil {
				return err
			}
		}
		sealFrame(j.buf, j.generation, j.salt, j.end)
		if err := j.writeSynced(j.buf, j.end, journalHalf+j.end); err != nil {
			return err
		}
		j.end += int64(len(j.buf))

		j.mu.Lock()
		defer j.mu.Unlock()
		j.tail = append(j.tail, logs...)
		return nil
	})
}

// isContiguous reports whether logs is non-empty and continues the log without
// a gap. Installing a snapshot can leave a gap, and the first append after it
// must bypass the journal. Otherwise, missingInBolt would treat the gap as
// corruption at the next startup.
func (j *journal) isContiguous(logs []*raft.Log) (bool, error) {
	last, err := j.LastIndex()
	if err != nil || len(logs) == 0 {
		return false, err
	}
	return last == 0 || logs[0].Index == last+1, nil
}

// DeleteRange implements raft.LogStore. Before truncating the end of the log,
// it empties the journal with a checkpoint so that the deleted entries can't
// reappear after a crash. Trimming the start needs no checkpoint, because
// recovery skips entries that precede bbolt's first one.
func (j *journal) DeleteRange(lo, hi uint64) error {
	return j.update(func() error {
		last, err := j.LastIndex()
		switch {
		case err != nil:
			return err
		case hi >= last:
			err = j.checkpoint()
		case len(j.tail) > 0 && hi >= j.tail[0].Index:
			// Entries can only be deleted from bbolt, and some of these are
			// still only in the journal.
			err = j.moveToBolt()
		}
		if err != nil {
			return err
		}
		return j.Bolt.DeleteRange(lo, hi)
	})
}

// update calls do while holding writeLock. Once an update has failed, all later
// ones return the same error without running.
func (j *journal) update(do func() error) error {
	j.writeLock <- struct{}{}
	defer func() { <-j.writeLock }()
	if j.err == nil {
		j.err = do()
	}
	return j.err
}

// checkpoint moves all entries to bbolt and starts a new generation. Recovery
// can't read the journal without a valid first frame, so unlike an append, it
// syncs one half before overwriting the other. j.writeLock must be held.
func (j *journal) checkpoint() error {
	if err := j.moveToBolt(); err != nil {
		return err
	}
	first := appendFrame(nil, nil) // each generation starts with an empty frame
	sealFrame(first, j.generation+1, j.salt, 0)
	for _, half := range []int64{0, journalHalf} {
		if err := j.writeSynced(first, half); err != nil {
			return err
		}
	}
	j.generation++
	j.end = int64(len(first))
	return nil
}

// moveToBolt stores j.tail in bbolt. The frames remain in the journal, which is
// harmless because recovery skips entries that bbolt already has. j.writeLock
// must be held.
func (j *journal) moveToBolt() error {
	if len(j.tail) == 0 {
		return nil
	}
	if err := j.Bolt.StoreLogs(j.tail); err != nil {
		return err
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.tail = nil
	return nil
}

// writeSynced writes b at each of the given offsets, then syncs once.
func (j *journal) writeSynced(b []byte, at ...int64) error {
	for _, off := range at {
		if _, err := j.file.WriteAt(b, off); err != nil {
			return err
		}
	}
	return j.file.SyncData()
}

// GetLog implements raft.LogStore.
func (j *journal) GetLog(index uint64, log *raft.Log) error {
	j.mu.RLock()
	if n := len(j.tail); n > 0 && index >= j.tail[0].Index && index <= j.tail[n-1].Index {
		*log = *j.tail[index-j.tail[0].Index]
		j.mu.RUnlock()
		return nil
	}
	j.mu.RUnlock()
	return j.Bolt.GetLog(index, log)
}

// FirstIndex implements raft.LogStore.
func (j *journal) FirstIndex() (uint64, error) {
	j.mu.RLock() // keep moveToBolt from clearing the tail between the two reads
	defer j.mu.RUnlock()
	first, err := j.Bolt.FirstIndex()
	if err == nil && first == 0 && len(j.tail) > 0 {
		first = j.tail[0].Index
	}
	return first, err
}

// LastIndex implements raft.LogStore.
func (j *journal) LastIndex() (uint64, error) {
	j.mu.RLock()
	defer j.mu.RUnlock()
	if n := len(j.tail); n > 0 {
		return j.tail[n-1].Index, nil
	}
	return j.Bolt.LastIndex()
}

// Close moves any remaining entries to bbolt and closes both files.
func (j *journal) Close() error {
	err := j.update(j.moveToBolt)
	return errors.Join(err, j.file.Close(), j.Bolt.Close())
}
