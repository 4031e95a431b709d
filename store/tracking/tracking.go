// Package tracking stores a searchable record of each message, so that
// administrators can find out what happened to it weeks later.
//
// A [Store] holds the records of one member in a Pebble key-value database.
// Each [Record] has an opaque body and a set of search terms chosen by the
// caller, such as addresses. Use [Store.Write] to add records, [Store.Search]
// to find them by time and term, and [Store.Trim] to expire them. Keys start
// with the day, and identify a record by its ref, a shortened form of its
// message ID. Within a day, refs sort from newest to oldest. The full layout is
// described in key.go.
//
// Tracking must never put mail at risk. The oldest records are deleted when the
// store grows too large, and the caller is expected to carry on if the store
// fails.
//
// Writes aren't synced. Instead, the caller saves a position with each batch of
// records: an opaque checkpoint that marks how far it has read through the
// messages. A crash loses the latest records and their position together, so
// the caller can resume from [Store.Position] and write them again. Records
// that can't be recreated that way are only safe after [Store.Flush].
package tracking

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"mailraft/internal/mail"
	"mailraft/store/state"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
)

// A Record is the tracking information for one message.
type Record struct {
	ID    mail.ID  // records are ordered by the ID's timestamp
	Terms []string // search terms to index; duplicates are allowed
	Body  []byte
}

// A Store holds one member's tracking records. It is safe for concurrent use.
// See disk.go for flushing, closing and recovering from corruption.
type Store struct {
	fs  vfs.FS
	dir string
	log quietLogger
	// corrupted is set when Pebble finds a damaged or missing file. The caller
	// checks it with Corrupted, and recovers with Reset.
	corrupted atomic.Bool

	mu   sync.RWMutex // read-locked while db is in use, write-locked to close or replace it
	db   *pebble.DB   // guarded by mu; nil after Close or a failed Reset
	disk *tableFS     // guarded by mu; db's file system
}

// Open opens the store in dir, creating it if necessary.
func Open(fs vfs.FS, dir string, log hclog.Logger) (*Store, error) {
	s := &Store{fs: fs, dir: dir, log: quietLogger{log.Named("tracking")}}
	if err := s.open(); err != nil {
		return nil, err
	}
	return s, nil
}

// open opens the database. s.mu must be held, unless the store isn't shared yet.
func (s *Store) open() error {
	disk := &tableFS{FS: s.fs, closing: make(chan struct{})}
	o := &pebble.Options{
		FS:                 disk,
		FormatMajorVersion: pebble.FormatValueSeparation,
		// Pebble crashes the process if it can't write its write-ahead log
		// (WAL), as happens on a full disk.
		DisableWAL:   true,
		MemTableSize: memTableSize,
		// Never stall writes, since on a full disk they would wait forever.
		// Write returns an error instead.
		MemTableStopWritesThreshold: noStallThreshold,
		L0CompactionThreshold:       8,
		L0StopWritesThreshold:       noStallThreshold,
		CacheSize:                   16 << 20,
		MaxOpenFiles:                256,
		Logger:                      s.log,
		EventListener: &pebble.EventListener{
			DataCorruption: func(pebble.DataCorruptionInfo) { s.corrupted.Store(true) },
			BackgroundError: func(err error) {
				// A flush or compaction failed. Pebble would retry at once, so
				// tell our file system wrapper to delay creating the next
				// SSTable.
				disk.failed.Store(true)
				if s.recordCorruption(err) {
					return // Pebble retries forever, so logging this would flood the log
				}
				s.log.Warn("cannot write tracking records to disk, will retry", "error", err)
			},
		},
	}

	for i := range o.Levels {
		o.Levels[i].BlockSize = 32 << 10 // larger blocks compress better
		o.Levels[i].Compression = func() *block.CompressionProfile { return block.FastestCompression }
	}
	// Only spend CPU time on compressing the bottom level. Nearly all records
	// end up there, and the other levels are soon rewritten.
	o.Levels[len(o.Levels)-1].Compression = func() *block.CompressionProfile { return block.GoodCompression }
	// The default scheduler would wake an idle member ten times a second.
	o.Experimental.CompactionScheduler = state.NewScheduler()

	db, err := pebble.Open(s.dir, o)
	if err != nil {
		return fmt.Errorf("open tracking records in %s: %w", s.dir, err)
	}
	s.db, s.disk = db, disk
	return nil
}

// withDB calls f with the database while holding the read lock. If f's error
// indicates corruption, the store is marked as corrupted.
func (s *Store) withDB(f func(*pebble.DB) error) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.db == nil {
		return errors.New("tracking records are unavailable")
	}
	err := f(s.db)
	s.recordCorruption(err)
	return err
}

// quietLogger adapts hclog to pebble.Logger. Its Fatalf doesn't exit, because
// mail doesn't depend on tracking.
type quietLogger struct{ hclog.Logger }

func (l quietLogger) Infof(format string, a ...any)  { l.Trace(fmt.Sprintf(format, a...)) }
func (l quietLogger) Errorf(format string, a ...any) { l.Warn(fmt.Sprintf(format, a...)) }
func (l quietLogger) Fatalf(format string, a ...any) { l.Error(fmt.Sprintf(format, a...)) }

// Write atomically stores records and the caller's new position. A nil position
// leaves the previous one in place. A record replaces any existing one with the
// same ID, but the old record's terms stay in the index and will find the new
// one. If the disk isn't keeping up, Write returns an error instead of
// blocking.
func (s *Store) Write(records []Record, position []byte) error {
	return s.withDB(func(db *pebble.DB) error {
		if err := checkBacklog(db); err != nil {
			return err
		}
		b := db.NewBatch()
		defer b.Close()
		err := addRecords(b, records)
		if err == nil && position != nil {
			err = b.Set(positionKey, position, nil)
		}
		if err == nil {
			err = b.Commit(pebble.NoSync)
		}
		if err != nil {
			return fmt.Errorf("write tracking records: %w", err)
		}
		return nil
	})
}

// addRecords adds records and their index entries to b.
func addRecords(b *pebble.Batch, records []Record) error {
	for _, r := range records {
		// The ID contains a 7-byte Raft log index, of which a ref keeps only
		// the low 3 bytes. Store the other 4 before the body, so that
		// decodeRecord can rebuild the full ID.
		value := binary.BigEndian.AppendUint32(make([]byte, 0, 4+len(r.Body)), uint32(r.ID.Index()>>24))
		value = append(value, r.Body...)
		recordKey := recordPrefix(dayOf(r.ID)).withRef(refOf(r.ID))
		if err := b.Set(recordKey, value, nil); err != nil {
			return err
		}
	}
	for _, k := range indexKeys(records) {
		if err := b.Set(k, nil, nil); err != nil {
			return err
		}
	}
	return nil
}

// indexKeys returns the index entries for records, without duplicates. They're
// sorted because Pebble inserts nearby keys faster.
func indexKeys(records []Record) (keys [][]byte) {
	for _, r := range records {
		day, at := dayOf(r.ID), refOf(r.ID)
		for _, term := range r.Terms {
			keys = append(keys, append(termPrefix(day, term), at[:]...))
		}
	}
	slices.SortFunc(keys, bytes.Compare)
	return slices.CompactFunc(keys, bytes.Equal)
}

// Position returns the last non-nil position stored by [Store.Write], or nil if
// there is none.
func (s *Store) Position() (position []byte, err error) {
	err = s.withDB(func(db *pebble.DB) (err error) {
		position, err = get(db, positionKey)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("read tracking position: %w", err)
	}
	return position, nil
}

// Get returns the body of the record with the given ID, or nil if it doesn't exist.
func (s *Store) Get(id mail.ID) (body []byte, err error) {
	err = s.withDB(func(db *pebble.DB) error {
		r, err := readRecord(db, dayOf(id), refOf(id))
		// Keys hold only part of the ID, so this could be a different record.
		if r.ID == id {
			body = r.Body
		}
		return err
	})
	return body, err
}

// readRecord reads one record. It returns the zero Record if it doesn't exist.
func readRecord(r pebble.Reader, d day, at ref) (Record, error) {
	value, err := get(r, recordPrefix(d).withRef(at))
	return decodeRecord(d, at, value), err
}

// decodeRecord decodes a value written by addRecords. It returns the zero
// Record if value is missing or too short.
func decodeRecord(d day, at ref, value []byte) Record {
	if len(value) < 4 {
		return Record{}
	}
	return Record{ID: at.id(d, binary.BigEndian.Uint32(value)), Body: value[4:]}
}

// get returns a copy of k's value, or nil if k doesn't exist.
func get(r pebble.Reader, k key) ([]byte, error) {
	v, closer, err := r.Get(k)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer closer.Close()
	return append([]byte{}, v...), nil
}
