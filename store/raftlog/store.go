package raftlog

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"mailraft/store"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// ErrInUse means that another process has the log open.
var ErrInUse = errors.New("the data directory is in use by another process")

// lockTimeout is how long bbolt waits for another process to release the
// database's file lock.
const lockTimeout = time.Second

// ErrNotFound is returned by Bolt.Get and Store.Get for a missing key.
var ErrNotFound = raftboltdb.ErrKeyNotFound

// Options configures a Store.
type Options struct {
	Path   string
	Salt   uint64      // stops mail senders from forging journal frames; must be random, secret and new for every run
	Fatal  func(error) // called when the log becomes unusable; must terminate the process
	Logger hclog.Logger
	// FS is used for the journal and for syncing the directory, and defaults to
	// the host's file system. The database is always on the host's file system,
	// because bbolt needs a real file.
	FS vfs.FS
}

// Bolt is the subset of raft-boltdb that Store uses. In production it's
// implemented by the journal, which wraps the real database. Tests implement it
// to simulate a disk that fails or hangs.
type Bolt interface {
	raft.LogStore
	Set(key, val []byte) error
	Get(key []byte) ([]byte, error)
	Close() error
}

// Store holds a member's Raft log, term and vote. It implements raft.LogStore
// in this file and raft.StableStore in vote.go, and is safe for concurrent use.
//
// Raft assumes that whatever it stores is never lost or altered. Store
// therefore verifies what it reads, and stops the process if a write fails or
// hangs.
type Store struct {
	path     string
	backend  Bolt
	fatal    func(error)
	watchdog *watchdog
	sizes    sizeTracker
	// backendMu is read-locked around each read or write of backend, which does
	// its own locking. EraseDeleted write-locks it to keep the file unchanged
	// while it reads the meta pages or erases free pages.
	backendMu sync.RWMutex

	mu sync.Mutex
	// These fields are guarded by mu.
	writeErr    error  // the first failed write; no writes happen once it's set
	voteTerm    uint64 // term of the vote being cast; held back so that it's written together with the candidate
	votePending bool   // voteTerm hasn't been written yet; see vote.go
}

// Open validates and opens the log at o.Path, creating it if necessary. The
// error wraps ErrInUse if another process has the log open, ErrDamaged if it's
// corrupt, and ErrMismatch if the journal belongs to another log.
func Open(o Options) (*Store, error) {
	o.setDefaults()

	// Total up the entries' sizes while validating the file, which needn't
	// exist yet. pageElementLen is bbolt's overhead per key.
	var sizes sizeTracker
	_, err := checkFile(o.Path, func(index uint64, value []byte) {
		sizes.addEntry(index, int64(len(value))+pageElementLen)
	})
	if err != nil {
		return nil, fmt.Errorf("open raft log %s: %w", o.Path, err)
	}
	compactIfMostlyFree(o, sizes.total())

	db, err := openBolt(o.Path)
	if errors.Is(err, bolterrors.ErrTimeout) {
		return nil, fmt.Errorf("open raft log %s: %w", o.Path, ErrInUse)
	}
	if err != nil {
		return nil, fmt.Errorf("open raft log %s: %w", o.Path, err)
	}

	// If the file was just created or replaced, its directory entry may not be
	// on disk yet. A power failure could then lose the file, along with every
	// vote and entry written to it.
	if err := store.SyncDir(o.FS, filepath.Dir(o.Path)); err != nil {
		return nil, errors.Join(fmt.Errorf("open raft log %s: %w", o.Path, err), db.Close())
	}

	j, err := openJournal(db, o.FS, journalPath(o.Path), o.Salt)
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}

	s := Guard(j, o)
	// Take over the totals (but not the mutex) from sizes. checkFile only saw
	// the entries in bbolt, so add those that were recovered from the journal,
	// which only keeps that list for us.
	s.sizes.blocks = sizes.blocks
	s.sizes.addLogs(j.recovered)
	j.recovered = nil
	return s, nil
}

func journalPath(path string) string { return strings.TrimSuffix(path, ".db") + ".journal" }

// openBolt opens the database file. The free list isn't persisted, so bbolt
// scans the whole file to rebuild it.
func openBolt(path string) (*raftboltdb.BoltStore, error) {
	return raftboltdb.New(raftboltdb.Options{
		Path: path,
		BoltOptions: &bbolt.Options{
			Timeout: lockTimeout,
			// Writing the free list on every append is ten times slower after a
			// large DeleteRange.
			NoFreelistSync: true,
			FreelistType:   bbolt.FreelistMapType,
		},
		MsgpackUseNewTimeFormat: true,
	})
}

// Guard wraps an already open db in a Store and starts the watchdog that
// detects hung writes. Simulations call it instead of Open in order to supply
// their own disks. Unlike Open, it doesn't count existing entries toward
// EntryBytes.
func Guard(db Bolt, o Options) *Store {
	o.setDefaults()
	stop := func(err error) {
		o.Logger.Error("raft log failed, stopping", "path", o.Path, "error", err)
		o.Fatal(err)
	}
	s := &Store{path: o.Path, backend: db, fatal: stop}
	// The watchdog measures writeTimeout by counting maxTicks ticks.
	s.watchdog = newWatchdog(time.NewTicker(writeTimeout/maxTicks), stop)
	return s
}

func (o *Options) setDefaults() {
	if o.FS == nil {
		o.FS = vfs.Default
	}
	if o.Logger == nil {
		o.Logger = hclog.NewNullLogger()
	}
}

// Close stops the watchdog and closes the files.
func (s *Store) Close() error {
	s.watchdog.stop()
	if err := s.backend.Close(); err != nil {
		return fmt.Errorf("close raft log: %w", err)
	}
	return nil
}

// EntryBytes returns the approximate total size of the entries in bytes.
func (s *Store) EntryBytes() int64 { return s.sizes.total() }

// These constants limit the log's size relative to the replicated state. Old
// entries are kept so that a lagging member can catch up. Once it's behind by
// more than stateRatio times the state's size, a snapshot is faster, so there's
// no point in keeping more.
const (
	stateRatio   = 2
	minSizeLimit = 12 << 20 // lower bound on that limit, in bytes; about 10,000 messages, enough to cover a member's restart
)

// EntriesToKeep returns how many of the newest entries to keep, and reports
// whether the log is over its size limit. stateSize is the size of the
// replicated state and maxSize is the configured cap on the limit, both in
// bytes. The retained entries fill three quarters of the limit, so that the log
// can grow for a while before it's trimmed again.
func (s *Store) EntriesToKeep(stateSize, maxSize int64) (entries uint64, over bool) {
	maxSize = min(maxSize, max(minSizeLimit, stateRatio*stateSize))
	return s.sizes.countNewest(maxSize - maxSize/4), s.EntryBytes() > maxSize
}

// FileSize returns the size of the database file in bytes, or 0 on error. Pages
// freed by DeleteRange are reused, but the file only shrinks at startup, and
// only if most of it is free.
func (s *Store) FileSize() int64 {
	fi, err := os.Stat(s.path)
	if err != nil {
		return 0
	}
	return fi.Size()
}

// FirstIndex implements raft.LogStore.
func (s *Store) FirstIndex() (uint64, error) {
	s.backendMu.RLock()
	defer s.backendMu.RUnlock()
	return s.backend.FirstIndex()
}

// LastIndex implements raft.LogStore.
func (s *Store) LastIndex() (uint64, error) {
	s.backendMu.RLock()
	defer s.backendMu.RUnlock()
	return s.backend.LastIndex()
}

// indexRange returns the first and last entry index in l, or zeros if l is empty.
func indexRange(l raft.LogStore) (first, last uint64, err error) {
	if first, err = l.FirstIndex(); err == nil {
		last, err = l.LastIndex()
	}
	return first, last, err
}

// GetLog implements raft.LogStore. It returns raft.ErrLogNotFound unwrapped,
// because Raft compares it directly. A corrupt entry stops the process, so that
// it's never applied or sent to other members.
func (s *Store) GetLog(index uint64, log *raft.Log) error {
	*log = raft.Log{} // a reused log may share its Data with an entry in the journal, which decoding would overwrite
	s.backendMu.RLock()
	err := s.backend.GetLog(index, log)
	s.backendMu.RUnlock()
	if err == raft.ErrLogNotFound {
		return err
	}
	if err != nil {
		err = corruptionErrorf("entry %d cannot be read: %w", index, err)
	} else {
		err = checkEntry(index, log)
	}
	if err != nil {
		err = fmt.Errorf("read %s: %w", s.path, err)
		s.fatal(err)
	}
	return err
}

// StoreLog implements raft.LogStore.
func (s *Store) StoreLog(log *raft.Log) error { return s.StoreLogs([]*raft.Log{log}) }

// StoreLogs implements raft.LogStore. It stores the entries atomically and syncs them.
func (s *Store) StoreLogs(logs []*raft.Log) error {
	err := s.runWrite("append to the raft log", func() error { return s.backend.StoreLogs(withChecksums(logs)) })
	if err == nil {
		s.sizes.addLogs(logs)
	}
	return err
}

// deleteBatch is the number of entries that DeleteRange deletes per
// transaction. Each transaction blocks appends, and deleting 50,000 entries in
// one would exceed the heartbeat timeout.
const deleteBatch = 1000

// DeleteRange implements raft.LogStore. It deletes entries lo through hi,
// inclusive.
//
// A prefix of the log is deleted in batches, so that appends can run in
// between. A crash may leave some of those old entries behind, which is
// harmless. Any other range, including the entire log, is deleted in one
// transaction, because a crash partway through would leave a gap, possibly
// followed by a former leader's entries.
func (s *Store) DeleteRange(lo, hi uint64) error {
	first, last, err := indexRange(s)
	if err != nil {
		return err
	}
	// The range is a prefix only if it includes the first entry but not the last.
	if lo > first || hi >= last {
		return s.deleteEntries(lo, hi)
	}
	for lo = first; lo <= hi; lo += deleteBatch {
		if err := s.deleteEntries(lo, min(hi, lo+deleteBatch-1)); err != nil {
			return err
		}
	}
	return nil
}

func (s *Store) deleteEntries(lo, hi uint64) error {
	err := s.runWrite("truncate the raft log", func() error { return s.backend.DeleteRange(lo, hi) })
	if err == nil {
		s.sizes.removeRange(lo, hi)
	}
	return err
}

// runWrite calls change under the watchdog, and calls Fatal if it fails. All
// later writes are then rejected, even if Fatal returns, because the file may
// no longer contain what Raft thinks it does. what describes the operation for
// error messages.
func (s *Store) runWrite(what string, change func() error) error {
	if err := s.checkWritable(); err != nil {
		return err
	}
	done := s.watchdog.begin(what)
	s.backendMu.RLock()
	err := change()
	s.backendMu.RUnlock()
	done()
	if err == nil {
		return nil
	}
	err = fmt.Errorf("%s %s: %w", what, s.path, err)
	s.mu.Lock()
	if s.writeErr == nil {
		s.writeErr = err
	}
	s.mu.Unlock()
	s.fatal(err)
	return err
}

// checkWritable returns an error if an earlier write failed.
func (s *Store) checkWritable() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.writeErr != nil {
		return fmt.Errorf("writes disabled after an earlier failure: %w", s.writeErr)
	}
	return nil
}
