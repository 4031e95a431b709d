package content

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"

	"mailraft/internal/mail"
)

// Options configures a Store.
type Options struct {
	FS          vfs.FS
	Dir         string
	SegmentSize int64       // bytes per segment; defaults to 64 MiB, and can't exceed 1 GiB
	Fatal       func(error) // called after a failed write or sync; must terminate the process
	ReadOnly    bool        // don't modify Dir; the caller must not write, and must lock out other processes
	MinSpace    int64       // free bytes below which Create returns ErrFull
	LowSpace    int64       // free bytes below which Sweep compacts more aggressively
	Logger      hclog.Logger
	// Stopwatch, if not nil, is started and stopped around each batch's write
	// and sync. The store has no clock of its own.
	Stopwatch interface {
		Start()
		Stop()
	}
}

// Store holds message content on one member's disk, as opaque blobs. A member
// only acknowledges a message after the store has synced its blob.
//
// A blob starts out in s.uploads. It moves to s.openIndex once the appender
// (appender.go) has written it to the open segment and synced it, and ends up
// in s.sealed when that segment is sealed. Lookups (s.find) only see the last
// two, and return ErrNotFound for a blob that's missing or invalidated.
//
// Sweep deletes sealed segments that are no longer needed, and compacts others
// by copying their remaining blobs to new segments. Those are numbered from the
// same counter as the appender's, so the open segment isn't always the newest.
//
// All methods are safe for concurrent use.
type Store struct {
	Options
	lock    io.Closer     // directory lock, taken by loadSegments unless ReadOnly is set
	queue   queue         // requests for the appender
	stopped chan struct{} // closed when the appender exits

	recordsWritten, bytesWritten, syncs, corruptions atomic.Int64 // counters for Stats

	nextSpaceCheck atomic.Int64 // value of bytesWritten at which to recheck free space

	sweeping   sync.Mutex // serializes sweeps
	rebuilding sync.Mutex // serializes index rebuilds

	mu            sync.RWMutex             // guards the fields below; never held during I/O
	err           error                    // the first failure, or ErrClosed; no writes happen once it's set
	newestSegment uint32                   // highest segment number used so far
	open          segmentID                // the segment that the appender is writing to, or zero if there is none
	openEnd       int64                    // offset just past the open segment's last synced record
	openIndex     map[mail.ContentID]entry // synced blobs in the open segment
	sealed        segmentTable
	uploads       map[mail.ContentID]*Writer // blobs that have been created but not yet synced
	// newestCorrupt holds the position of the newest corrupt instance of each
	// blob passed to Invalidate. Lookups ignore instances up to that position.
	// Any other blob yields the zero position, which is before every record.
	// Sweep removes an entry once all segments that old are gone.
	newestCorrupt map[mail.ContentID]position
	wantRoll      bool // set by Invalidate to make the appender start a new segment before the next record
}

// Open opens the store in o.Dir, creating the directory if necessary and
// recovering from any earlier crash. Unless o.ReadOnly is set, it fails if
// another process has the store open for writing.
func Open(o Options) (*Store, error) {
	if o.SegmentSize == 0 {
		o.SegmentSize = 64 << 20
	}
	if o.SegmentSize < 0 || o.SegmentSize > 1<<30 {
		return nil, fmt.Errorf("segment size %d must be between 1 byte and 1 GiB", o.SegmentSize)
	}
	if o.Logger == nil {
		o.Logger = hclog.NewNullLogger()
	}
	s := &Store{
		Options:       o,
		stopped:       make(chan struct{}),
		uploads:       map[mail.ContentID]*Writer{},
		newestCorrupt: map[mail.ContentID]position{},
	}
	s.queue.init()
	if err := s.loadSegments(); err != nil {
		if s.lock != nil {
			s.lock.Close()
		}
		return nil, fmt.Errorf("open content store %s: %w", o.Dir, err)
	}
	go (&appender{Store: s}).run()
	return s, nil
}

// Close finishes writing committed blobs and closes the store. Uncommitted
// uploads are lost. Readers that are already open remain usable. If the store
// failed earlier, the first call returns that error.
func (s *Store) Close() error {
	s.queue.close(ErrClosed)
	<-s.stopped
	s.sweeping.Lock() // wait for any running sweep
	defer s.sweeping.Unlock()
	s.mu.Lock()
	err, lock := s.err, s.lock
	s.lock = nil
	if s.err == nil {
		s.err = ErrClosed
	}
	s.mu.Unlock()
	// There is no lock if the store is read-only or was already closed.
	if lock == nil {
		return nil
	}
	return cmp.Or(err, lock.Close())
}

// fail stops the store and calls Fatal after a failed write or sync. We never
// retry, because there's no way to know which data the kernel kept.
func (s *Store) fail(err error) {
	s.mu.Lock()
	first := s.err == nil
	failure := fmt.Errorf("content store failed: %w", err)
	if first {
		s.err = failure
	}
	s.mu.Unlock()
	if first {
		s.queue.close(failure)
		s.Fatal(err)
	}
}

// stopUnlessDiskFull stops the store if err is any error other than a full
// disk, which only fails the current operation. It returns err.
func (s *Store) stopUnlessDiskFull(err error) error {
	if err != nil && !isDiskFull(err) {
		s.fail(err)
	}
	return err
}

// failed returns the error that stopped the store, or nil if it's still running.
func (s *Store) failed() error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.err
}

// Create starts uploading a blob. The caller must finish by calling Commit or
// Abort on the Writer. The error wraps ErrExists if the blob is already stored
// or being uploaded, and ErrFull if less than MinSpace is free.
func (s *Store) Create(id mail.ContentID) (*Writer, error) {
	if err := s.checkSpaceCached(); err != nil {
		return nil, err
	}
	w := &Writer{store: s, id: id}
	w.sum.Reset()
	s.mu.Lock()
	err := s.err
	if err == nil && s.uploads[id] != nil {
		err = ErrExists
	}
	if err == nil {
		s.uploads[id] = w
	}
	s.mu.Unlock()
	if err == nil {
		// Reserve the ID before looking it up. In the other order, a concurrent
		// upload of the same blob could commit in between and go unnoticed.
		if _, _, err = s.find(id); err == nil {
			err = ErrExists
		} else if errors.Is(err, ErrNotFound) {
			return w, nil
		}
		s.removeUpload(w)
	}
	return nil, fmt.Errorf("create content %s: %w", id, err)
}

// checkSpaceCached is like CheckSpace, but saves system calls. After a
// successful check, it skips further ones until the store has written another
// MinSpace/256 bytes. It can therefore be slow to notice other programs filling
// the disk, so the caller has to monitor that itself.
func (s *Store) checkSpaceCached() error {
	written := s.bytesWritten.Load()
	if s.MinSpace <= 0 || written < s.nextSpaceCheck.Load() {
		return nil
	}
	if err := s.CheckSpace(); err != nil {
		return err
	}
	s.nextSpaceCheck.Store(written + s.MinSpace/256)
	return nil
}

// CheckSpace returns an error wrapping ErrFull if less than MinSpace is currently free.
func (s *Store) CheckSpace() error {
	if free := s.measureFree(); free != FreeUnknown && free < s.MinSpace {
		return fmt.Errorf("%w: %d bytes free, %d required", ErrFull, free, s.MinSpace)
	}
	return nil
}

// measureFree returns the free disk space in bytes, or FreeUnknown. It returns
// 0 if the file system is almost out of inodes.
func (s *Store) measureFree() int64 {
	const minInodes = 64 // leave some for the member's other files
	u, err := s.FS.GetDiskUsage(s.Dir)
	if err != nil {
		return FreeUnknown
	}
	// vfs.FS doesn't report inodes, so we can only check them on the real file
	// system (vfs.Default).
	var disk syscall.Statfs_t
	hasInodes := s.FS == vfs.Default && syscall.Statfs(s.Dir, &disk) == nil && disk.Files > 0 // Btrfs reports zero inodes
	if hasInodes && disk.Ffree < minInodes {
		return 0
	}
	return int64(u.AvailBytes)
}

// enqueue passes a blob's last record to the appender, even if the queue is
// full, because Writer.Commit must not block. If the queue is closed, it
// reports the failure through r.done, in place of the appender.
func (s *Store) enqueue(r *request) {
	if err := s.queue.put(neverWait, r); err != nil {
		s.removeUpload(r.writer)
		r.done(fmt.Errorf("content %s: %w", r.writer.id, err))
	}
}

// removeUpload unregisters a failed or aborted upload.
func (s *Store) removeUpload(w *Writer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.uploads[w.id] == w {
		delete(s.uploads, w.id)
	}
}

// setOpenSegment records that the appender has started writing to the new
// segment segID, which also satisfies wantRoll.
func (s *Store) setOpenSegment(segID segmentID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open = segID
	s.openEnd = segmentHeaderLen
	s.openIndex = map[mail.ContentID]entry{}
	s.wantRoll = false
}

func (s *Store) isRollWanted() bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.wantRoll
}

// publishContents makes blobs visible to lookups after the appender has synced
// the open segment up to offset end. synced holds each blob's last record. The
// blobs move from s.uploads to s.openIndex under one lock, so a concurrent
// sweep finds each of them in exactly one of the two.
func (s *Store) publishContents(end int64, synced []appendedRecord) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.openEnd = end
	for _, p := range synced {
		s.openIndex[p.entry.ID] = p.entry
		delete(s.uploads, p.entry.ID)
	}
}

// sealOpenSegment saves the open segment's index and moves the segment to
// s.sealed. end is the offset just past its last record.
func (s *Store) sealOpenSegment(segID segmentID, end int64) error {
	s.mu.RLock()
	entries := slices.Collect(maps.Values(s.openIndex)) // newSegment sorts these
	s.mu.RUnlock()
	seg := newSegment(segID, end, entries)
	if err := s.saveIndex(seg); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sealed = s.sealed.with(seg)
	s.open = segmentID{}
	s.openEnd = 0
	s.openIndex = nil
	return nil
}

// saveIndex writes seg's index to disk, unless the disk is full, the store is
// read-only, or a read error may have left blobs out of the index. In those
// cases the index stays in memory and the next Open rebuilds it.
func (s *Store) saveIndex(seg *segment) error {
	if seg.readFailed || s.ReadOnly {
		return nil
	}
	err := s.writeIndex(seg)
	if isDiskFull(err) {
		s.Logger.Warn("no disk space for content segment index, keeping it in memory",
			"segment", seg.number, "contents", seg.count)
		return nil
	}
	return err
}

// Stat returns a blob's metadata and reports whether the blob is completely
// stored. It doesn't verify the data. If the lookup fails, Stat logs the error
// and returns false.
func (s *Store) Stat(id mail.ContentID) (mail.Content, bool) { return s.stat(id, nil) }

// Lookup speeds up Stat by caching index blocks, which helps when checking many
// blobs that were stored at about the same time. It is meant to be short-lived,
// and isn't safe for concurrent use.
type Lookup struct {
	s     *Store
	cache blockCache
}

// Lookup returns a new Lookup.
func (s *Store) Lookup() *Lookup { return &Lookup{s: s, cache: blockCache{}} }

// Stat is like Store.Stat, but uses the cache.
func (l *Lookup) Stat(id mail.ContentID) (mail.Content, bool) { return l.s.stat(id, l.cache) }

func (s *Store) stat(id mail.ContentID, cache blockCache) (mail.Content, bool) {
	e, _, err := s.findAfterSegment(id, 0 /* all segments */, cache)
	if err != nil && !errors.Is(err, ErrNotFound) {
		s.Logger.Error("cannot look up content", "content", id, "error", err)
	}
	return e.Content, err == nil
}

// Invalidate makes the store treat a corrupt blob as missing, so that it can be
// stored again. d is the error from reading the blob. Invalidate returns true
// if the corruption hadn't been reported before and the blob is now missing.
//
// Invalidate only affects the instance identified by d and any older ones,
// because a slow reader may report an instance that has already been replaced.
// The invalidation isn't persisted. After a restart, the corruption will be
// detected again.
func (s *Store) Invalidate(d *Damage) bool {
	s.mu.Lock()
	isNew := s.newestCorrupt[d.ID].before(d.instance)
	if isNew {
		s.newestCorrupt[d.ID] = d.instance
		// The replacement must be stored at a later position, or lookups would
		// ignore it too. A sweep may have copied the corrupt instance to a
		// newer segment than the open one, so have the appender start a new
		// segment. If none is open, it will do that anyway.
		s.wantRoll = s.open != segmentID{}
	}
	s.mu.Unlock()
	_, _, err := s.find(d.ID)
	return isNew && errors.Is(err, ErrNotFound)
}

// Revalidate rereads a blob that was passed to Invalidate, in case the read
// error was transient. If the blob is intact, Revalidate undoes the
// invalidation and returns true. It returns false for a blob that wasn't
// invalidated.
func (s *Store) Revalidate(id mail.ContentID) bool {
	s.mu.RLock()
	was, ok := s.newestCorrupt[id]
	s.mu.RUnlock()
	if !ok {
		return false
	}

	// The blob stays invalid while we read it, or Stat would report it as stored.
	e, indexedIn, err := s.findInstance(id, 0 /* all segments */, nil /* cache */, true /* includeInvalid */)
	if err != nil {
		return false
	}
	if r, err := s.openEntry(e, indexedIn); err != nil || r.verifyAndClose() != nil {
		return false
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.newestCorrupt[id] != was { // a newer instance turned out to be corrupt too
		return false
	}
	delete(s.newestCorrupt, id)
	return true
}

// NewestSegment returns the number of the newest segment, or 0 if there hasn't
// been one.
func (s *Store) NewestSegment() uint32 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.newestSegment
}

// Stats describes a store's current contents and its activity since it was opened.
type Stats struct {
	Segments    int   // number of segment files
	Contents    int   // complete blobs; some are counted twice during a sweep
	Bytes       int64 // total size of all segments
	Records     int64 // records written
	Written     int64 // bytes written
	Syncs       int64 // segment syncs by the appender
	Corruptions int64 // corrupt regions found
	Free        int64 // free bytes on the disk, or FreeUnknown
}

// FreeUnknown is the value of Stats.Free when the file system doesn't report
// its free space.
const FreeUnknown = -1

// Stats returns the current statistics.
func (s *Store) Stats() Stats {
	st := Stats{
		Records:     s.recordsWritten.Load(),
		Written:     s.bytesWritten.Load(),
		Syncs:       s.syncs.Load(),
		Corruptions: s.corruptions.Load(),
		Free:        s.measureFree(),
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	st.Segments = len(s.sealed.segments)
	for _, seg := range s.sealed.segments {
		st.Contents += seg.count
		st.Bytes += seg.end
	}
	if s.open != (segmentID{}) {
		st.Segments++
		st.Contents += len(s.openIndex)
		st.Bytes += s.openEnd
	}
	return st
}

// reportCorruption counts and logs the corruption or loss of data that was once
// durable.
func (s *Store) reportCorruption(msg string, kv ...any) {
	s.corruptions.Add(1)
	s.Logger.Error(msg, kv...)
}
