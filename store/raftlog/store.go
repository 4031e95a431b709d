package raftlog

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// ErrInUse means that another process has the log open.
var ErrInUse = errors.New("the data directory is in use by another process")

const lockTimeout = time.Second

// ErrNotFound is the error of Bolt.Get for a missing key.
var ErrNotFound = raftboltdb.ErrKeyNotFound

// Options configure a log.
type Options struct {
	Path   string
	Salt   uint64      // keeps senders of mail from forging journal frames; random, secret, and new for each start
	Fatal  func(error) // called when the log cannot be used any more; must end the process
	Logger hclog.Logger
	// FS has the journal and the directory. Nil is the file system of the host. The database
	// file is always there, because bbolt needs a real file.
	FS vfs.FS
}

// Bolt is the part of raft-boltdb that the log needs. Tests replace it by a disk that fails
// or hangs.
type Bolt interface {
	raft.LogStore
	Set(key, val []byte) error
	Get(key []byte) ([]byte, error)
	Close() error
}

// Store is the log and the vote of one member, as Raft uses them: it implements raft.LogStore and
// raft.StableStore. Raft counts on everything that it has stored. Therefore Store verifies what it
// reads, and stops the process if a write fails or hangs.
type Store struct {
	path     string
	db       Bolt
	fatal    func(error)
	watchdog *watchdog
	sizes    sizes
	erasing  sync.RWMutex // each use of db holds it for reading, so that EraseDeleted can exclude them all

	mu          sync.Mutex
	broken      error  // the first failed write; nothing is written after it
	voteTerm    uint64 // set by Raft; written together with the candidate
	votePending bool   // voteTerm is only in memory so far, and waits for its candidate; see vote.go
}

// Open checks and opens the log at o.Path. It creates a missing one.
func Open(o Options) (*Store, error) {
	o.setDefaults()

	var sizes sizes
	_, err := checkFile(o.Path, func(index uint64, value []byte) {
		sizes.addEntry(index, int64(len(value))+pageElementLen)
	})
	if err != nil {
		return nil, fmt.Errorf("open raft log %s: %w", o.Path, err)
	}
	compactFile(o, sizes.total())

	db, err := openBolt(o.Path)
	if errors.Is(err, bolterrors.ErrTimeout) {
		return nil, fmt.Errorf("open raft log %s: %w", o.Path, ErrInUse)
	}
	if err != nil {
		return nil, fmt.Errorf("open raft log %s: %w", o.Path, err)
	}

	// The directory entry of a new or replaced file may not be on disk yet. Without it, a power
	// failure would remove the file, with all votes and entries that are written from now on.
	if err := syncDir(o.FS, filepath.Dir(o.Path)); err != nil {
		return nil, errors.Join(fmt.Errorf("open raft log %s: %w", o.Path, err), db.Close())
	}

	j, err := openJournal(db, o.FS, journalPath(o.Path), o.Salt)
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}

	s := Guard(j, o)
	s.sizes.blocks = sizes.blocks
	s.sizes.addLogs(j.found)
	j.found = nil
	return s, nil
}

// journalPath returns the path of a log's journal.
func journalPath(path string) string { return strings.TrimSuffix(path, ".db") + ".journal" }

// openBolt opens the database file. bbolt reads the whole file to find the free pages, because
// their list is not stored.
func openBolt(path string) (*raftboltdb.BoltStore, error) {
	return raftboltdb.New(raftboltdb.Options{
		Path: path,
		BoltOptions: &bbolt.Options{
			Timeout: lockTimeout,
			// Otherwise each append writes the free list, which makes it ten times
			// slower after a large DeleteRange.
			NoFreelistSync: true,
			FreelistType:   bbolt.FreelistMapType,
		},
		MsgpackUseNewTimeFormat: true,
	})
}

// Guard returns a Store for a log that is already open. Simulations use it with their own
// disks.
func Guard(db Bolt, o Options) *Store {
	o.setDefaults()
	stop := func(err error) {
		o.Logger.Error("raft log failed, stopping", "path", o.Path, "error", err)
		o.Fatal(err)
	}
	s := &Store{path: o.Path, db: db, fatal: stop}
	s.watchdog = newWatchdog(time.NewTicker(hangTime/ticksMax), stop)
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
	if err := s.db.Close(); err != nil {
		return fmt.Errorf("close raft log: %w", err)
	}
	return nil
}

// Bytes returns the approximate size of all entries.
func (s *Store) Bytes() int64 { return s.sizes.total() }

// A member that needs more than stateRatio times the size of the state from the log is
// faster with a snapshot. Therefore a longer log is not kept, even if sizeMax allows it.
const (
	stateRatio = 2
	keptLeast  = 12 << 20 // bytes; about 10,000 messages, enough for a member that restarts
)

// EntriesToKeep returns how many of the newest entries to keep, and whether the log is
// larger than it may be. stateSize is the size of the state tables, and sizeMax the
// configured limit of the log, in bytes. The kept entries fill three quarters of the limit, so that
// the log has room to grow before it is shortened again.
func (s *Store) EntriesToKeep(stateSize, sizeMax int64) (entries uint64, over bool) {
	sizeMax = min(sizeMax, max(keptLeast, stateRatio*stateSize))
	return s.sizes.countNewest(sizeMax - sizeMax/4), s.Bytes() > sizeMax
}

// Size returns the size of the file in bytes. Pages that DeleteRange frees are used again.
// The next start frees them if most of the file is free.
func (s *Store) Size() int64 {
	fi, err := os.Stat(s.path)
	if err != nil {
		return 0
	}
	return fi.Size()
}

// FirstIndex implements raft.LogStore.
func (s *Store) FirstIndex() (uint64, error) {
	s.erasing.RLock()
	defer s.erasing.RUnlock()
	return s.db.FirstIndex()
}

// LastIndex implements raft.LogStore.
func (s *Store) LastIndex() (uint64, error) {
	s.erasing.RLock()
	defer s.erasing.RUnlock()
	return s.db.LastIndex()
}

// indexRange returns the indexes of the first and the last entry of l, or zeros if it is empty.
func indexRange(l raft.LogStore) (first, last uint64, err error) {
	if first, err = l.FirstIndex(); err == nil {
		last, err = l.LastIndex()
	}
	return first, last, err
}

// GetLog implements raft.LogStore. It returns raft.ErrLogNotFound unwrapped, because Raft
// compares it. A damaged entry stops the process, so that it is neither applied nor sent to
// other members.
func (s *Store) GetLog(index uint64, log *raft.Log) error {
	*log = raft.Log{} // it may share memory with an entry of the journal, which the decoder would overwrite
	s.erasing.RLock()
	err := s.db.GetLog(index, log)
	s.erasing.RUnlock()
	if err == raft.ErrLogNotFound {
		return err
	}
	if err != nil {
		err = damaged("entry %d cannot be read: %w", index, err)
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

// StoreLogs implements raft.LogStore. It stores all entries or none, and syncs them.
func (s *Store) StoreLogs(logs []*raft.Log) error {
	err := s.runWrite("append to the raft log", func() error { return s.db.StoreLogs(withChecksums(logs)) })
	if err == nil {
		s.sizes.addLogs(logs)
	}
	return err
}

// deleteBatch is how many entries DeleteRange deletes in one transaction. Appends wait for each
// transaction, and deleting 50,000 entries at once would take longer than a heartbeat timeout.
const deleteBatch = 1000

// DeleteRange implements raft.LogStore. It deletes the entries from lo to hi.
//
// The beginning of the log is deleted in several transactions, so that appends can run in
// between. After a crash, some of these old entries are still there, which does no harm. The end of the
// log is deleted in one transaction, because a crash in between would leave a gap, or
// entries of an old leader behind the gap.
func (s *Store) DeleteRange(lo, hi uint64) error {
	first, last, err := indexRange(s)
	if err != nil {
		return err
	}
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
	err := s.runWrite("truncate the raft log", func() error { return s.db.DeleteRange(lo, hi) })
	if err == nil {
		s.sizes.removeRange(lo, hi)
	}
	return err
}

// runWrite makes one change under the watchdog. After the first failure it refuses all
// further writes, even if Fatal returns, because the contents of the file and Raft's idea
// of them may differ.
func (s *Store) runWrite(what string, change func() error) error {
	if err := s.checkWritable(); err != nil {
		return err
	}
	done := s.watchdog.begin(what)
	s.erasing.RLock()
	err := change()
	s.erasing.RUnlock()
	done()
	if err == nil {
		return nil
	}
	err = fmt.Errorf("%s %s: %w", what, s.path, err)
	s.mu.Lock()
	if s.broken == nil {
		s.broken = err
	}
	s.mu.Unlock()
	s.fatal(err)
	return err
}

// checkWritable returns an error if a write has failed before.
func (s *Store) checkWritable() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.broken != nil {
		return fmt.Errorf("writes disabled after an earlier failure: %w", s.broken)
	}
	return nil
}

func syncDir(fs vfs.FS, dir string) error {
	d, err := fs.OpenDir(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
