// Package state stores a member's state tables: the messages, queues and other
// rows that result from applying the Raft log. It's a thin layer over the
// Pebble key-value store.
//
// Start with [Open], which returns a [DB]. Use a [View] to read rows, a [Batch]
// to change them, and [DB.Replace] to install a Raft snapshot.
//
// Keys start with 'r' for replicated rows, which are included in snapshots, or
// 'l' for rows that are local to this member. Apart from that, keys and values
// are opaque to this package.
//
// Commits aren't synced, so a crash can lose the most recent ones. The caller
// recovers them by replaying the Raft log, and must therefore store each
// entry's index in the same batch as its changes. It must also call [DB.Sync]
// before deleting log entries or message content, because the state recovered
// after a crash may otherwise still need them.
//
// Reads, commits and syncs don't return errors. If one fails, [Options.Fatal]
// is called to stop the process.
package state

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
)

// ErrDamaged means that the database's files are corrupt or missing.
var ErrDamaged = errors.New("the state tables are corrupt")

// Options configures a DB.
type Options struct {
	FS     vfs.FS // vfs.Default in production
	Dir    string
	Fatal  func(error) // called if a read, write or sync fails; must not return in production
	Logger hclog.Logger
}

// A DB is an open database of state tables. It is safe for concurrent use.
type DB struct {
	db           any // *pebble.DB; the type is hidden to keep builds fast (see pebbleDB)
	fs           vfs.FS
	dir          string
	tableOptions sstable.WriterOptions // for the SSTables that Replace writes; Pebble's options for level 0
	fatal        func(error)

	commitMu sync.Mutex
	commits  uint64 // number of the most recent commit, for detecting lost ones (see count.go); guarded by commitMu
}

// Open opens the database in o.Dir, creating it if necessary. The rows it
// recovers are durable by the time it returns. If the database is found to be
// corrupt, the error wraps [ErrDamaged].
func Open(o Options) (*DB, error) {
	po := pebbleOptions(o)
	// Don't let Pebble create a new database in a directory that already has
	// SSTables. It would do so if the manifest that lists those files had been
	// lost, and would then delete them.
	names, _ := o.FS.List(o.Dir) // Pebble will report an unreadable directory
	po.ErrorIfNotExists = slices.ContainsFunc(names, func(name string) bool { return strings.HasSuffix(name, ".sst") })
	d, err := openPebble(o, po)
	if err != nil {
		return nil, err
	}
	if err := d.loadCommitCount(); err != nil {
		return nil, errors.Join(wrapOpenError(o.Dir, err), d.Close())
	}
	// After a process crash, the recovered commits may only be in the page
	// cache. Sync them before the caller starts relying on them. Writing an
	// empty record with LogData makes Pebble sync its write-ahead log.
	if err := pebbleDB(d).LogData(nil, pebble.Sync); err != nil {
		return nil, errors.Join(fmt.Errorf("sync state tables in %s: %w", o.Dir, err), d.Close())
	}
	if err := removeTempSSTables(o.FS, o.Dir); err != nil {
		return nil, errors.Join(fmt.Errorf("remove unfinished files from %s: %w", o.Dir, err), d.Close())
	}
	return d, nil
}

// openPebble opens the Pebble database. The caller must then call
// loadCommitCount to check for missing commits.
func openPebble(o Options, po *pebble.Options) (*DB, error) {
	db, err := pebble.Open(o.Dir, po)
	if err != nil {
		return nil, wrapOpenError(o.Dir, err)
	}
	return &DB{db: db, fs: o.FS, dir: o.Dir, tableOptions: po.MakeWriterOptions(0, diskFormat.MaxTableFormat()), fatal: o.Fatal}, nil
}

// pebbleDB returns d's underlying Pebble database.
//
// To keep builds fast, pebble.DB and pebble.Batch must not be reachable from
// any field or method of an exported type. Otherwise the compiler
// reinstantiates Pebble's generic code in every package that uses this one, at
// a cost of two seconds each.
func pebbleDB(d *DB) *pebble.DB { return d.db.(*pebble.DB) }

// wrapOpenError adds context to an error from opening the database. Pebble
// doesn't flag every kind of corruption, so we wrap the error in ErrDamaged
// unless it's an ordinary OS error, such as a full disk.
func wrapOpenError(dir string, err error) error {
	var errno syscall.Errno
	if (IsCorruption(err) || !errors.As(err, &errno)) && !errors.Is(err, ErrDamaged) {
		err = fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return fmt.Errorf("open state tables in %s: %w", dir, err)
}

// wrapCorruption wraps err in ErrDamaged if it indicates corruption.
func wrapCorruption(err error) error {
	if IsCorruption(err) {
		return fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return err
}

// IsCorruption reports whether a Pebble error indicates corruption: a checksum
// mismatch, an unreadable disk block, or a missing or truncated file.
func IsCorruption(err error) bool {
	if err == nil {
		return false
	}
	wrongSize := strings.Contains(err.Error(), "object size mismatch") // Pebble has no sentinel error for this
	isTruncated := errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF)
	isMissing := errors.Is(err, fs.ErrNotExist)
	var pathErr *fs.PathError
	isBadBlock := errors.As(err, &pathErr) && pathErr.Op == "read" && errors.Is(err, syscall.EIO)
	return wrongSize || pebble.IsCorruptionError(err) || isMissing || isTruncated || isBadBlock
}

// Close closes the database. All views and batches must be released first.
func (d *DB) Close() error { return pebbleDB(d).Close() }

// Sync blocks until everything committed before the call is on disk. A failure
// is reported to [Options.Fatal].
func (d *DB) Sync() {
	defer handleWritePanic(d.fatal)
	if err := pebbleDB(d).LogData(nil, pebble.Sync); err != nil {
		d.fatal(fmt.Errorf("sync state tables: %w", err))
	}
}

// handleWritePanic must be deferred around writes. Pebble panics with an error
// if it can't write its write-ahead log, for example on a full disk. It still
// holds its locks at that point, so the process can't continue. We pass the
// error to fatal instead. Any other panic is propagated.
func handleWritePanic(fatal func(error)) {
	switch v := recover().(type) {
	case nil:
	case runtime.Error:
		panic(v)
	case error:
		fatal(fmt.Errorf("write state tables: %w", v))
	default:
		panic(v)
	}
}
