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

// Options configure a store.
type Options struct {
	FS          vfs.FS
	Dir         string
	SegmentSize int64       // when to begin a new segment, in bytes; 0 is 64 MiB, the maximum is 1 GiB
	Fatal       func(error) // called after a failed write or sync; must end the process
	ReadOnly    bool        // change nothing in Dir; the caller must not write, and must keep other processes out
	SpaceMin    int64       // free space in bytes below which Create fails with ErrFull
	SpaceShort  int64       // free space in bytes below which Sweep copies more, in order to free more
	Logger      hclog.Logger
	// Stopwatch is told when each batch is written and synced, because the store has no clock. It may be nil.
	Stopwatch interface {
		Start()
		Stop()
	}
}

// Store keeps the bytes of messages, called contents, on the disk of one member. A member confirms a
// message only after the store has synced its content.
//
// Contents are appended to large files, called segments. One goroutine, the appender, writes the open
// segment. A full segment is sealed: it gets an index file and never changes again. Sweep deletes
// sealed segments that are no longer needed. All methods are safe for concurrent use.
type Store struct {
	Options
	lock    io.Closer     // of the directory
	queue   queue         // requests for the appender
	stopped chan struct{} // closed when the appender has ended

	records, written, syncs, damages atomic.Int64 // see Stats

	roomUntil atomic.Int64 // the value of written at which free space is checked again

	sweeping   sync.Mutex // one sweep at a time
	rebuilding sync.Mutex // one rebuild of a damaged index at a time

	mu        sync.RWMutex             // guards the fields below; never held during I/O
	err       error                    // the first failure, or ErrClosed; nothing is written after it
	newest    uint32                   // number of the newest segment
	open      segmentID                // of the open segment, zero if there is none
	openEnd   int64                    // end of the last synced record in the open segment
	openIndex map[mail.ContentID]entry // synced contents of the open segment
	sealed    table
	uploads   map[mail.ContentID]*Writer  // contents that are being written, and are not synced yet
	forgotten map[mail.ContentID]position // the newest damaged instance of a content, see Forget
	wantRoll  bool                        // the next record goes to a new segment
}

// Open opens the store in o.Dir, and creates a missing directory.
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
		Options:   o,
		stopped:   make(chan struct{}),
		uploads:   map[mail.ContentID]*Writer{},
		forgotten: map[mail.ContentID]position{},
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

// Close writes everything that was committed, and closes the store. Uploads that are not
// committed are lost. Open readers can be used further.
func (s *Store) Close() error {
	s.queue.close(ErrClosed)
	<-s.stopped
	s.sweeping.Lock() // wait for a running sweep
	defer s.sweeping.Unlock()
	s.mu.Lock()
	err, lock := s.err, s.lock
	s.lock = nil
	if s.err == nil {
		s.err = ErrClosed
	}
	s.mu.Unlock()
	if lock == nil {
		return nil
	}
	return cmp.Or(err, lock.Close())
}

// fail stops the store after a failed write or sync. Nothing is tried again, because it is
// unknown which data the kernel has kept.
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

// failUnlessFull stops the store after an error, unless the disk is full. It returns err.
func (s *Store) failUnlessFull(err error) error {
	if err != nil && !isDiskFull(err) {
		s.fail(err)
	}
	return err
}

func (s *Store) failed() error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.err
}

// Create begins an upload. It returns ErrExists if the content is stored or being uploaded,
// and ErrFull if there is too little free space.
func (s *Store) Create(id mail.ContentID) (*Writer, error) {
	if err := s.checkSpaceRarely(); err != nil {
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
		// The id is reserved first and looked up then, so that two uploads of one content cannot both begin.
		if _, _, err = s.find(id); err == nil {
			err = ErrExists
		} else if errors.Is(err, ErrNotFound) {
			return w, nil
		}
		s.removeUpload(w)
	}
	return nil, fmt.Errorf("create content %s: %w", id, err)
}

// checkSpaceRarely returns ErrFull if less than SpaceMin is free. To save system calls, it asks the file
// system again only after this store has written a 256th of SpaceMin. The caller must watch what
// other programs write to the disk.
func (s *Store) checkSpaceRarely() error {
	written := s.written.Load()
	if s.SpaceMin <= 0 || written < s.roomUntil.Load() {
		return nil
	}
	if err := s.CheckSpace(); err != nil {
		return err
	}
	s.roomUntil.Store(written + s.SpaceMin/256)
	return nil
}

// CheckSpace returns ErrFull if less than SpaceMin is free now.
func (s *Store) CheckSpace() error {
	if free := s.measureFree(); free != FreeUnknown && free < s.SpaceMin {
		return fmt.Errorf("%w: %d bytes free, %d required", ErrFull, free, s.SpaceMin)
	}
	return nil
}

// measureFree returns the free bytes, or FreeUnknown. A disk on which hardly any file can be created has none.
func (s *Store) measureFree() int64 {
	const inodesMin = 64 // the state needs new files too
	u, err := s.FS.GetDiskUsage(s.Dir)
	if err != nil {
		return FreeUnknown
	}
	var disk syscall.Statfs_t
	hasInodes := s.FS == vfs.Default && syscall.Statfs(s.Dir, &disk) == nil && disk.Files > 0 // Btrfs reports none
	if hasInodes && disk.Ffree < inodesMin {
		return 0
	}
	return int64(u.AvailBytes)
}

// enqueue passes the last record of a content to the appender.
func (s *Store) enqueue(r *request) {
	if err := s.queue.put(neverWait, r); err != nil {
		s.removeUpload(r.writer)
		r.done(fmt.Errorf("content %s: %w", r.writer.id, err))
	}
}

// removeUpload removes an upload that has failed or was aborted.
func (s *Store) removeUpload(w *Writer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.uploads[w.id] == w {
		delete(s.uploads, w.id)
	}
}

// setOpenSegment makes segID the segment that the appender writes to.
func (s *Store) setOpenSegment(segID segmentID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open = segID
	s.openEnd = segmentHeaderLen
	s.openIndex = map[mail.ContentID]entry{}
	s.wantRoll = false
}

// isRollWanted reports whether the appender must begin a new segment before the next record.
func (s *Store) isRollWanted() bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.wantRoll
}

// publishContents makes synced contents visible. In the same step they are no longer
// uploads, so that a sweep sees each of them exactly once.
func (s *Store) publishContents(end int64, synced []appended) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.openEnd = end
	for _, p := range synced {
		s.openIndex[p.entry.ID] = p.entry
		delete(s.uploads, p.entry.ID)
	}
}

// sealOpenSegment writes the index of the open segment. Nothing is appended to the segment
// any more.
func (s *Store) sealOpenSegment(segID segmentID, end int64) error {
	s.mu.RLock()
	entries := slices.Collect(maps.Values(s.openIndex)) // sorted by newSegment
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

// saveIndex writes the index of seg. If the disk is full, or seg could not be read completely,
// the index stays in memory, and the next Open creates it again from the segment.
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

// Stat returns the description of a stored content, and whether the content is stored completely.
func (s *Store) Stat(id mail.ContentID) (mail.Content, bool) { return s.lookUp(id, nil) }

// Lookup is a faster Stat for many contents that were stored at about the same time,
// because it keeps the index blocks that it has read. It is for one goroutine and a short
// time.
type Lookup struct {
	s     *Store
	cache blockCache
}

// Lookup returns an empty Lookup.
func (s *Store) Lookup() *Lookup { return &Lookup{s: s, cache: blockCache{}} }

// Stat returns the same as Store.Stat.
func (l *Lookup) Stat(id mail.ContentID) (mail.Content, bool) { return l.s.lookUp(id, l.cache) }

func (s *Store) lookUp(id mail.ContentID, cache blockCache) (mail.Content, bool) {
	e, _, err := s.findAfter(id, 0, cache)
	if err != nil && !errors.Is(err, ErrNotFound) {
		s.Logger.Error("cannot look up content", "content", id, "error", err)
	}
	return e.Content, err == nil
}

// Forget marks a damaged instance and all older ones as invalid, so that the content can be
// created again. It returns true if no valid instance is left and the damage is new.
//
// A newer instance stays valid, because a slow reader may report an instance that was replaced
// meanwhile. The mark is only in memory. If the process ends, the damage is found again.
func (s *Store) Forget(d *Damage) bool {
	s.mu.Lock()
	isNew := s.forgotten[d.ID].before(d.instance)
	if isNew {
		s.forgotten[d.ID] = d.instance
		// The replacement goes to a new segment, so that it counts as newer than the damaged instance.
		// The open segment may be older than one that a sweep has written.
		s.wantRoll = s.open != segmentID{}
	}
	s.mu.Unlock()
	_, _, err := s.find(d.ID)
	return isNew && errors.Is(err, ErrNotFound)
}

// Reconsider reads a forgotten instance again, because some read errors are temporary. It
// returns true if the instance is intact, and makes it valid again.
func (s *Store) Reconsider(id mail.ContentID) bool {
	s.mu.Lock()
	was, ok := s.forgotten[id]
	delete(s.forgotten, id)
	s.mu.Unlock()
	if !ok || s.Verify(id) == nil {
		return ok
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.forgotten[id].before(was) {
		s.forgotten[id] = was
	}
	return false
}

// Newest returns the number of the newest segment, or 0 if there has been none.
func (s *Store) Newest() uint32 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.newest
}

// Stats describes the contents of a store, and its work since it was opened.
type Stats struct {
	Segments int   // number of files
	Contents int   // complete ones; during a sweep, some are counted twice
	Bytes    int64 // size of all segments
	Records  int64 // records written
	Written  int64 // bytes written
	Syncs    int64 // syncs of segments by the appender
	Damages  int64 // damaged places that were found
	Free     int64 // free bytes on the disk, or FreeUnknown
}

// FreeUnknown is the value of Stats.Free if the file system does not tell its free space.
const FreeUnknown = -1

// Stats returns the current statistics.
func (s *Store) Stats() Stats {
	st := Stats{
		Records: s.records.Load(),
		Written: s.written.Load(),
		Syncs:   s.syncs.Load(),
		Damages: s.damages.Load(),
		Free:    s.measureFree(),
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

// reportDamage counts and logs damage to data that was durable.
func (s *Store) reportDamage(msg string, kv ...any) {
	s.damages.Add(1)
	s.Logger.Error(msg, kv...)
}
