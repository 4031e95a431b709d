package tracking

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"sync/atomic"
	"time"

	"mailraft/store/state"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// This file keeps problems of the disk away from the member. Mail does not depend on the tracking records, so
// a full disk, a slow disk or a damaged file may cost records, but must not block or stop the process.

const (
	tableBytes  = 16 << 20         // of records in memory, before they are written to disk
	memoryMax   = 3 * tableBytes   // if more bytes than this wait for the disk, Write rejects further records
	indexBytes  = 64 << 10         // at the end of a table file, with its index
	retryPause  = time.Minute      // before Pebble may write again after a failure
	flushTime   = 10 * time.Second // longest wait for the disk
	neverStalls = 1 << 20          // a limit that is never reached, so that Pebble never blocks a write; see errMemory
)

// errMemory is returned when the disk does not keep up. By default, Pebble would block the write until the disk
// has caught up, which a full disk never does. So its limits are turned off, and checkMemory replaces them.
var errMemory = errors.New("cannot store tracking records: disk is full or too slow")

// tableFS changes how Pebble creates and opens table files.
type tableFS struct {
	vfs.FS
	failed  atomic.Bool   // a flush or compaction has failed
	closing chan struct{} // closed when the database is closed, which ends a pause
}

// Create implements vfs.FS. It waits before it creates a table file if writing one has failed. Otherwise, Pebble
// would try again at once and without end, and use the last free space of the disk each time.
func (f *tableFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if strings.HasSuffix(name, ".sst") && f.failed.Swap(false) {
		select {
		case <-time.After(retryPause):
		case <-f.closing:
		}
	}
	return f.FS.Create(name, category)
}

// Open implements vfs.FS. Pebble reads the parts at the end of a table file one after the other, before it can find a
// key: footer, metaindex, properties and index. Open reads them all at once, so that a search waits only once for them.
func (f *tableFS) Open(name string, options ...vfs.OpenOption) (vfs.File, error) {
	file, err := f.FS.Open(name, options...)
	if err != nil || !strings.HasSuffix(name, ".sst") {
		return file, err
	}
	if info, err := file.Stat(); err == nil { // otherwise, Pebble gets the error
		begin := max(0, info.Size()-indexBytes)
		_ = file.Prefetch(begin, info.Size()-begin)
	}
	return file, nil
}

// Flush writes all records to disk. If this takes too long, it returns an error, and the records are
// written later.
func (s *Store) Flush() error { return s.use(flush) }

func flush(db *pebble.DB) error {
	if err := checkMemory(db); err != nil {
		return err
	}
	flushed, err := db.AsyncFlush()
	if err != nil {
		return err
	}
	select {
	case <-flushed:
		return nil
	case <-time.After(flushTime):
		return errMemory
	}
}

// checkMemory returns an error if too many records wait to be written to disk.
func checkMemory(db *pebble.DB) error {
	if db.Metrics().MemTable.Size > memoryMax {
		return errMemory
	}
	return nil
}

// Close writes all records to disk, and closes the store.
func (s *Store) Close() error {
	err := s.Flush()
	s.mu.Lock()
	defer s.mu.Unlock()
	return errors.Join(err, s.close())
}

// close closes the database if it is open. The caller must hold mu.
func (s *Store) close() error {
	if s.db == nil {
		return nil
	}
	db := s.db
	s.db = nil
	close(s.disk.closing)
	return db.Close()
}

// Damaged reports whether records could not be read, because a file is missing or does not have what was
// written. Renew is the remedy.
func (s *Store) Damaged() bool { return s.damaged.Load() }

// noteDamage reports whether an error is due to damage, and remembers it for Damaged.
func (s *Store) noteDamage(err error) bool {
	if !state.IsDamage(err) {
		return false
	}
	s.damaged.Store(true)
	return true
}

// Renew deletes all records, including damaged files, and starts with an empty store. If it fails, the store
// cannot be used until Renew is called again.
func (s *Store) Renew() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	_ = s.close() // it may fail because of the damage
	names, err := s.fs.List(s.dir)
	for _, name := range names { // the directory stays, because it has the right permissions
		err = errors.Join(err, s.fs.RemoveAll(s.fs.PathJoin(s.dir, name)))
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("delete corrupt tracking records: %w", err)
	}
	if err := s.open(); err != nil {
		return err
	}
	s.damaged.Store(false)
	return nil
}
