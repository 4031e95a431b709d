// Package state stores the state tables of one member in Pebble, a key-value store. The state
// tables are the rows that result from applying the Raft log, such as messages and queues.
//
// A commit is not synced, so a crash may undo the latest commits. Their changes are then
// applied again from the Raft log. For this, the caller stores the index of the applied
// entry in the same batch as its changes. Sync makes all commits durable. The caller must
// call it before it deletes log entries or message content, because the tables after a
// crash may still need them.
//
// Keys begin with 'r' for replicated rows, which snapshots contain and Replace
// replaces, or with 'l' for rows of this member only. The package knows nothing else
// about the rows.
//
// A table that cannot be read or written stops the process through Options.Fatal.
// Therefore reads return no errors.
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

// ErrDamaged reports that the tables on disk are not as they were written.
var ErrDamaged = errors.New("the state tables are corrupt")

// Options configures a DB.
type Options struct {
	FS     vfs.FS // vfs.Default in production
	Dir    string
	Fatal  func(error) // called when a read, write or sync fails; must not return in production
	Logger hclog.Logger
}

// DB has the open tables. All methods may be called concurrently.
type DB struct {
	db           any // a *pebble.DB, see engine
	fs           vfs.FS
	dir          string
	tableOptions sstable.WriterOptions // for Replace
	fatal        func(error)

	committing sync.Mutex
	commits    uint64 // guarded by committing; the number of the last commit
}

// Open opens the tables in o.Dir, and creates them if there are none.
func Open(o Options) (*DB, error) {
	po := pebbleOptions(o)
	// If the manifest is lost, Pebble would begin anew and delete the tables.
	names, _ := o.FS.List(o.Dir) // Pebble reports why the directory cannot be read
	po.ErrorIfNotExists = slices.ContainsFunc(names, func(name string) bool { return strings.HasSuffix(name, ".sst") })
	d, err := openEngine(o, po)
	if err != nil {
		return nil, err
	}
	if err := d.readTally(); err != nil {
		return nil, errors.Join(describeOpenError(o.Dir, err), d.Close())
	}
	// The caller relies on the commits that it finds here. After a crash of the process
	// they may be only in the page cache, so sync them.
	if err := engine(d).LogData(nil, pebble.Sync); err != nil {
		return nil, errors.Join(fmt.Errorf("sync state tables in %s: %w", o.Dir, err), d.Close())
	}
	if err := removeUninstalled(o.FS, o.Dir); err != nil {
		return nil, errors.Join(fmt.Errorf("remove unfinished files from %s: %w", o.Dir, err), d.Close())
	}
	return d, nil
}

// openEngine opens the Pebble database. The caller must check that no commits are missing.
func openEngine(o Options, po *pebble.Options) (*DB, error) {
	db, err := pebble.Open(o.Dir, po)
	if err != nil {
		return nil, describeOpenError(o.Dir, err)
	}
	return &DB{db: db, fs: o.FS, dir: o.Dir, tableOptions: po.MakeWriterOptions(0, format.MaxTableFormat()), fatal: o.Fatal}, nil
}

// engine returns the database of d. No field or method of an exported type may lead to pebble.DB or pebble.Batch. Otherwise
// the compiler instantiates Pebble's generic code anew in each package that uses the state, which takes two seconds each time.
func engine(d *DB) *pebble.DB { return d.db.(*pebble.DB) }

// describeOpenError returns the error of opening the tables. Pebble marks only some of the faults in its files as
// corruption, so each error counts as damage unless it comes from the operating system, such as a full disk.
func describeOpenError(dir string, err error) error {
	var errno syscall.Errno
	if (IsDamage(err) || !errors.As(err, &errno)) && !errors.Is(err, ErrDamaged) {
		err = fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return fmt.Errorf("open state tables in %s: %w", dir, err)
}

// markDamage wraps err with ErrDamaged if it is due to damage.
func markDamage(err error) error {
	if IsDamage(err) {
		return fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return err
}

// IsDamage reports whether an error of Pebble is due to a wrong checksum, to a block that cannot be read, or to a
// file that is missing or too short.
func IsDamage(err error) bool {
	if err == nil {
		return false
	}
	wrongSize := strings.Contains(err.Error(), "object size mismatch") // Pebble has no error value for it
	isTruncated := errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF)
	isMissing := errors.Is(err, fs.ErrNotExist)
	var access *fs.PathError
	isBadBlock := errors.As(err, &access) && access.Op == "read" && errors.Is(err, syscall.EIO)
	return wrongSize || pebble.IsCorruptionError(err) || isMissing || isTruncated || isBadBlock
}

// Close closes the tables. All views and batches must be closed before.
func (d *DB) Close() error { return engine(d).Close() }

// Sync returns when everything that was committed before the call is on disk.
func (d *DB) Sync() {
	defer handleWritePanic(d.fatal)
	if err := engine(d).LogData(nil, pebble.Sync); err != nil {
		d.fatal(fmt.Errorf("sync state tables: %w", err))
	}
}

// handleWritePanic turns a failed write into a call of fatal. It must be deferred. Pebble panics with
// an error when it cannot write its log, for example because the disk is full. Since Pebble's locks
// are still held, the process cannot continue. Other panics are not changed.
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
