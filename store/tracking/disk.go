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

// This file isolates the member from problems with the tracking store's disk.
// Mail doesn't depend on tracking, so a full or slow disk or a corrupt file may
// lose records, but must never block or crash the process.
//
// Pebble buffers writes in memory, in memtables, and flushes them in the
// background to sorted files called SSTables (*.sst). It later merges those
// files, which is called compaction.

const (
	memTableSize     = 16 << 20         // bytes buffered in memory before a flush
	maxBacklog       = 3 * memTableSize // Write fails when more bytes than this are waiting to be flushed
	prefetchSize     = 64 << 10         // bytes to prefetch from the end of an SSTable
	retryDelay       = time.Minute      // wait after a failed flush or compaction
	flushTimeout     = 10 * time.Second // limit on waiting for a flush or compaction
	noStallThreshold = 1 << 20          // for Pebble's write stall options: too high to reach; see errDiskBacklog
)

// errDiskBacklog means that the disk isn't keeping up with writes. Pebble would
// normally stall writes until it catches up, which on a full disk is never. We
// disable those stalls and fail fast in checkBacklog instead.
var errDiskBacklog = errors.New("cannot store tracking records: disk is full or too slow")

// tableFS is the file system that we give to Pebble. It adds a retry delay and
// prefetching for SSTables, and passes everything else through.
type tableFS struct {
	vfs.FS
	failed  atomic.Bool   // set when a flush or compaction fails; cleared by the next SSTable's Create
	closing chan struct{} // closed on shutdown to interrupt the retry delay
}

// Create implements vfs.FS. After a failed flush or compaction, it waits for
// retryDelay before creating the next SSTable. Otherwise Pebble would retry in
// a tight loop, using up the last of the disk's free space each time.
func (f *tableFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if strings.HasSuffix(name, ".sst") && f.failed.Swap(false) {
		select {
		case <-time.After(retryDelay):
		case <-f.closing:
		}
	}
	return f.FS.Create(name, category)
}

// Open implements vfs.FS. Before Pebble can look up a key in an SSTable, it
// reads the footer, metaindex, properties and index one after another. They're
// all at the end of the file, so we prefetch them and only wait for the disk
// once.
func (f *tableFS) Open(name string, options ...vfs.OpenOption) (vfs.File, error) {
	file, err := f.FS.Open(name, options...)
	if err != nil || !strings.HasSuffix(name, ".sst") {
		return file, err
	}
	if info, err := file.Stat(); err == nil { // if Stat fails, skip the prefetch and let Pebble report the problem
		start := max(0, info.Size()-prefetchSize)
		_ = file.Prefetch(start, info.Size()-start)
	}
	return file, nil
}

// Flush writes all buffered records to disk. It returns an error if the disk is
// backlogged or takes more than 10 seconds, in which case the records are
// written later.
func (s *Store) Flush() error { return s.withDB(flush) }

func flush(db *pebble.DB) error {
	if err := checkBacklog(db); err != nil {
		return err
	}
	flushed, err := db.AsyncFlush()
	if err != nil {
		return err
	}
	select {
	case <-flushed:
		return nil
	case <-time.After(flushTimeout):
		return errDiskBacklog
	}
}

// checkBacklog returns errDiskBacklog if too much data is waiting to be flushed.
func checkBacklog(db *pebble.DB) error {
	if db.Metrics().MemTable.Size > maxBacklog {
		return errDiskBacklog
	}
	return nil
}

// Close flushes and closes the store.
func (s *Store) Close() error {
	err := s.Flush()
	s.mu.Lock()
	defer s.mu.Unlock()
	return errors.Join(err, s.close())
}

// close closes the database if it's open. s.mu must be held.
func (s *Store) close() error {
	if s.db == nil {
		return nil
	}
	db := s.db
	s.db = nil
	close(s.disk.closing)
	return db.Close()
}

// Corrupted reports whether the store has encountered a corrupt or missing
// file. Call [Store.Reset] to recover.
func (s *Store) Corrupted() bool { return s.corrupted.Load() }

// recordCorruption reports whether err indicates corruption, and if so marks
// the store as corrupted.
func (s *Store) recordCorruption(err error) bool {
	if !state.IsCorruption(err) {
		return false
	}
	s.corrupted.Store(true)
	return true
}

// Reset deletes the store's files, including any corrupt ones, and reopens it
// empty. If it fails, the store is unusable until a later Reset succeeds.
func (s *Store) Reset() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	_ = s.close() // expected to fail if files are corrupt
	names, err := s.fs.List(s.dir)
	for _, name := range names { // keep the directory itself to preserve its permissions
		err = errors.Join(err, s.fs.RemoveAll(s.fs.PathJoin(s.dir, name)))
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("delete corrupt tracking records: %w", err)
	}
	if err := s.open(); err != nil {
		return err
	}
	s.corrupted.Store(false)
	return nil
}
