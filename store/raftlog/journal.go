package raftlog

import (
	"errors"
	"fmt"
	"io/fs"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"
)

// journal makes appends to the Raft log faster. It is a write-ahead log in front of bbolt.
//
// An append to bbolt costs two syncs in sequence and writes several pages. An append to the journal
// writes one record, called a frame, and costs one sync, which changes no metadata of the file. When
// the journal is full, a checkpoint moves all its entries to bbolt in one transaction. The term and
// the vote go to bbolt directly.
//
// The file has a fixed length and two halves with the same frames at the same offsets, so one damaged
// place loses nothing. After a checkpoint, new frames overwrite the file from its beginning. They have
// a higher generation number, which tells them from the old frames that are still in the file.
type journal struct {
	Bolt
	file  vfs.File
	salt  uint64      // secret number in each frame; see frame.go
	found []*raft.Log // entries of the last process that were not in bbolt yet

	write      chan struct{} // a lock for changes of both files and for the fields below
	generation uint64        // increases with each checkpoint
	end        int64         // offset for the next frame in each half
	buf        []byte        // reused for each frame
	err        error         // the first failure; nothing is written after it

	mu   sync.RWMutex
	tail []*raft.Log // entries that are not in bbolt yet; to change it, hold write and mu
}

const (
	journalHalf = 512 << 10
	// frameMax limits the size of one append. Larger appends go to bbolt directly, where the
	// cost depends on the number of appends rather than on their size.
	frameMax = journalHalf / 8
)

// keyJournal is set in bbolt when the journal is created. From then on, a log without its
// journal is damaged, and so is a journal without its log.
var keyJournal = []byte("Journal")

// WithJournal puts the journal at path in fs in front of db, and moves the entries that the
// last process left in it to db. salt must be random and secret, and a new one for each
// start.
func WithJournal(db Bolt, fs vfs.FS, path string, salt uint64) (Bolt, error) {
	j, err := openJournal(db, fs, path, salt)
	if err != nil {
		return nil, err // a nil *journal would not be a nil Bolt
	}
	return j, nil
}

func openJournal(db Bolt, fs vfs.FS, path string, salt uint64) (*journal, error) {
	j := &journal{Bolt: db, salt: salt, write: make(chan struct{}, 1)}
	if err := j.open(fs, path); err != nil {
		if j.file != nil {
			err = errors.Join(err, j.file.Close())
		}
		return nil, fmt.Errorf("open journal %s: %w", path, err)
	}
	return j, nil
}

func (j *journal) open(fs vfs.FS, path string) error {
	known, found, err := hasJournal(j.Bolt, fs, path)
	if err != nil {
		return err
	}

	if !found {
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
	if !known {
		// bbolt has never had a journal, so a journal with entries cannot be its own.
		if len(logs) > 0 {
			return fmt.Errorf("%w: the journal belongs to another log", ErrMismatch)
		}
		if err := j.Set(keyJournal, seal(keyJournal, make([]byte, 8))); err != nil {
			return err
		}
	}

	if j.found, err = missingInBolt(j.Bolt, logs); err != nil {
		return err
	}
	j.tail = j.found
	return j.checkpoint()
}

// hasJournal returns whether db has recorded that it has a journal (known), and whether the file of
// the journal exists (found). A known journal without its file is damage.
func hasJournal(db Bolt, fsys vfs.FS, path string) (known, found bool, err error) {
	_, err = readSealed(db, keyJournal)
	if err != nil && !errors.Is(err, ErrNotFound) {
		return false, false, err
	}
	known = err == nil
	_, err = fsys.Stat(path)
	switch {
	case err == nil:
		return known, true, nil
	case !errors.Is(err, fs.ErrNotExist):
		return known, false, err
	case known:
		return true, false, damaged("the journal file is missing")
	}
	return false, false, nil
}

// missingInBolt returns the entries of a journal that db does not have. It checks that each entry
// that is in both places has the same term there.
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
			return nil, damaged("entries %d to %d are missing", last+1, l.Index-1)
		case l.Index < first:
			continue // deleted from the log later
		}
		var have raft.Log
		if err := db.GetLog(l.Index, &have); err != nil {
			return nil, damaged("entry %d cannot be read: %w", l.Index, err)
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

// StoreLogs implements raft.LogStore. The entries are durable when the frame is synced.
func (j *journal) StoreLogs(logs []*raft.Log) error {
	return j.update(func() error {
		isNext, err := j.isNext(logs)
		if err != nil {
			return err
		}

		// Entries that do not continue the log, or do not fit into a frame, go to bbolt directly.
		if !isNext || frameLen(logs) > frameMax {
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

// isNext reports whether entries continue the log without a gap. After a snapshot was installed,
// there can be a gap. Entries after a gap go to bbolt, because missingInBolt would take the gap
// for damage at the next start.
func (j *journal) isNext(logs []*raft.Log) (bool, error) {
	last, err := j.LastIndex()
	if err != nil || len(logs) == 0 {
		return false, err
	}
	return last == 0 || logs[0].Index == last+1, nil
}

// DeleteRange implements raft.LogStore. Before the end of the log is deleted, a checkpoint
// empties the journal. Otherwise the entries would come back after a crash.
func (j *journal) DeleteRange(lo, hi uint64) error {
	return j.update(func() error {
		last, err := j.LastIndex()
		switch {
		case err != nil:
			return err
		case hi >= last:
			err = j.checkpoint()
		case len(j.tail) > 0 && hi >= j.tail[0].Index:
			// The range reaches into the entries that only the journal has, and only bbolt can delete entries.
			err = j.moveToBolt()
		}
		if err != nil {
			return err
		}
		return j.Bolt.DeleteRange(lo, hi)
	})
}

// update runs one change of the files. After a failure it refuses all further changes.
func (j *journal) update(do func() error) error {
	j.write <- struct{}{}
	defer func() { <-j.write }()
	if j.err == nil {
		j.err = do()
	}
	return j.err
}

// checkpoint moves all entries to bbolt and starts a new generation. The halves are synced
// one after the other, so that one of them is always valid.
func (j *journal) checkpoint() error {
	if err := j.moveToBolt(); err != nil {
		return err
	}
	first := appendFrame(nil, nil) // a generation begins with a frame without entries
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

// moveToBolt stores all entries of the journal in bbolt. Their frames stay in the journal, which
// does no harm: the next start skips entries that bbolt has.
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

// writeSynced writes b at the given offsets, followed by one sync.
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
	j.mu.RLock() // moveToBolt must not clear the tail between the two reads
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

// Close moves all entries to bbolt, and closes the journal and bbolt.
func (j *journal) Close() error {
	err := j.update(j.moveToBolt)
	return errors.Join(err, j.file.Close(), j.Bolt.Close())
}
