// Package tracking stores one record for each message, so that administrators can find out
// weeks later what became of it.
//
// The records must never put mail at risk. So the oldest records are deleted if the store needs too
// much space, and the caller continues without the store if it fails.
//
// Writes are not synced. With its records, the caller stores a position: how far it has read the
// messages. A crash loses the latest records together with their position, so the caller can write
// them again. Records that the caller could not write again are safe only after Flush.
//
// The package does not interpret records. It finds them by time and by terms, which the caller
// chooses, such as addresses.
//
// A record is one key with its body. Each term is a further key, which refers to the record. key.go has the layout.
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

// Record describes one message.
type Record struct {
	ID    mail.ID  // the records are sorted by the time in it
	Terms []string // Search finds the record by each of them; they may be repeated
	Body  []byte
}

// Store has the records of one member. All methods may be called concurrently.
type Store struct {
	fs      vfs.FS
	dir     string
	log     quietLogger
	damaged atomic.Bool

	mu   sync.RWMutex // held while db is used, so that Renew can replace it
	db   *pebble.DB   // guarded by mu; nil after Renew has failed
	disk *tableFS     // guarded by mu; the file system of db
}

// Open opens the store in dir, and creates it if there is none.
func Open(fs vfs.FS, dir string, log hclog.Logger) (*Store, error) {
	s := &Store{fs: fs, dir: dir, log: quietLogger{log.Named("tracking")}}
	if err := s.open(); err != nil {
		return nil, err
	}
	return s, nil
}

// open opens the database. The caller must hold mu, unless no other goroutine uses the store yet.
func (s *Store) open() error {
	disk := &tableFS{FS: s.fs, closing: make(chan struct{})}
	o := &pebble.Options{
		FS:                          disk,
		FormatMajorVersion:          pebble.FormatValueSeparation,
		DisableWAL:                  true, // otherwise a full disk would stop the process
		MemTableSize:                tableBytes,
		MemTableStopWritesThreshold: neverStalls,
		L0CompactionThreshold:       8,
		L0StopWritesThreshold:       neverStalls,
		CacheSize:                   16 << 20,
		MaxOpenFiles:                256,
		Logger:                      s.log,
		EventListener: &pebble.EventListener{
			DataCorruption: func(pebble.DataCorruptionInfo) { s.damaged.Store(true) },
			BackgroundError: func(err error) {
				disk.failed.Store(true)
				if s.noteDamage(err) {
					return // not logged, because Pebble retries without end
				}
				s.log.Warn("cannot write tracking records to disk, will retry", "error", err)
			},
		},
	}

	for i := range o.Levels {
		o.Levels[i].BlockSize = 32 << 10 // larger blocks compress better
		o.Levels[i].Compression = func() *block.CompressionProfile { return block.FastestCompression }
	}
	// Only the last level is worth good compression. Nearly all records end there, and the other levels
	// are rewritten soon.
	o.Levels[len(o.Levels)-1].Compression = func() *block.CompressionProfile { return block.GoodCompression }
	o.Experimental.CompactionScheduler = state.NewScheduler()

	db, err := pebble.Open(s.dir, o)
	if err != nil {
		return fmt.Errorf("open tracking records in %s: %w", s.dir, err)
	}
	s.db, s.disk = db, disk
	return nil
}

// use calls f with the database.
func (s *Store) use(f func(*pebble.DB) error) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.db == nil {
		return errors.New("tracking records are unavailable")
	}
	err := f(s.db)
	s.noteDamage(err)
	return err
}

// quietLogger passes Pebble's log to hclog. Even a fatal error does not stop the process, because
// mail does not depend on the records.
type quietLogger struct{ hclog.Logger }

func (l quietLogger) Infof(format string, a ...any)  { l.Trace(fmt.Sprintf(format, a...)) }
func (l quietLogger) Errorf(format string, a ...any) { l.Warn(fmt.Sprintf(format, a...)) }
func (l quietLogger) Fatalf(format string, a ...any) { l.Error(fmt.Sprintf(format, a...)) }

// Write stores records, and the position that the caller has reached with them. If the position is
// nil, the last one stays. A record replaces an earlier one with the same ID.
func (s *Store) Write(records []Record, position []byte) error {
	return s.use(func(db *pebble.DB) error {
		if err := checkMemory(db); err != nil {
			return err
		}
		b := db.NewBatch()
		defer b.Close()
		err := addRecords(b, records)
		if err == nil && position != nil {
			err = b.Set(keyPosition, position, nil)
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

// addRecords adds the records, and then their terms.
func addRecords(b *pebble.Batch, records []Record) error {
	for _, r := range records {
		// The value begins with the high bytes of the log index, which are not in the key.
		value := binary.BigEndian.AppendUint32(make([]byte, 0, 4+len(r.Body)), uint32(r.ID.Index()>>24))
		value = append(value, r.Body...)
		recordKey := recordsOf(dayOf(r.ID)).ref(refOf(r.ID)) // the day, and the short form of the ID
		if err := b.Set(recordKey, value, nil); err != nil {
			return err
		}
	}
	for _, k := range makeTermKeys(records) {
		if err := b.Set(k, nil, nil); err != nil {
			return err
		}
	}
	return nil
}

// makeTermKeys returns the keys by which Search finds the records. The keys are sorted, because Pebble inserts
// a key faster if it is near the previous key.
func makeTermKeys(records []Record) (keys [][]byte) {
	for _, r := range records {
		day, at := dayOf(r.ID), refOf(r.ID)
		for _, text := range r.Terms {
			keys = append(keys, append(termOf(day, text), at[:]...))
		}
	}
	slices.SortFunc(keys, bytes.Compare)
	return slices.CompactFunc(keys, bytes.Equal)
}

// Position returns the position that was stored last. It is nil in a new store.
func (s *Store) Position() (position []byte, err error) {
	err = s.use(func(db *pebble.DB) (err error) {
		position, err = get(db, keyPosition)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("read tracking position: %w", err)
	}
	return position, nil
}

// Get returns the body of the record with an ID, or nil if there is none.
func (s *Store) Get(id mail.ID) (body []byte, err error) {
	err = s.use(func(db *pebble.DB) error {
		r, err := readRecord(db, dayOf(id), refOf(id))
		if r.ID == id {
			body = r.Body
		}
		return err
	})
	return body, err
}

// readRecord returns a record. Its ID is zero if there is no such record.
func readRecord(r pebble.Reader, d day, at ref) (Record, error) {
	value, err := get(r, recordsOf(d).ref(at))
	return decodeRecord(d, at, value), err
}

// decodeRecord returns the record with a value that addRecords has written. The ID is zero if there is no value.
func decodeRecord(d day, at ref, value []byte) Record {
	if len(value) < 4 {
		return Record{}
	}
	return Record{ID: at.id(d, binary.BigEndian.Uint32(value)), Body: value[4:]}
}

// get returns a copy of a value, or nil if the key does not exist.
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
