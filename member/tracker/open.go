package tracker

import (
	"errors"
	"os"
	"syscall"

	"mailraft/member/datadir"
	"mailraft/store/tracking"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Open opens the tracking store in dir and returns a Tracker for it, ignoring
// any existing c.Store.
//
// A problem with the records must never prevent a member from starting. If the
// store is corrupt, Open recreates it, and the records are later backfilled
// from other members. If the disk can't be used, Open falls back to a small
// in-memory store, which lasts until the next restart.
func Open(c Config, dir string) (*Tracker, error) {
	tracker, err := openOnDisk(c, dir)
	if isCorruption(err) {
		c.Logger.Error("tracking records are corrupt, will copy them from other members", "error", err)
		if err = os.RemoveAll(dir); err == nil {
			tracker, err = openOnDisk(c, dir)
		}
	}
	if err == nil {
		return tracker, nil
	}
	c.Logger.Error("cannot open tracking records; new records will be kept in memory until this member restarts",
		"error", err)
	// Keep the in-memory store small, and don't backfill it from other members.
	c.MaxSize = func(int64) int64 { return minSize }
	c.MayBackfill = func() bool { return false }
	return openStore(c, vfs.NewMem(), dir)
}

// isCorruption reports whether err was caused by corrupt or missing files,
// rather than by an I/O or permission problem. We assume that any error that
// doesn't come from a system call means the store couldn't make sense of its
// files.
func isCorruption(err error) bool {
	var errno syscall.Errno
	return err != nil && (!errors.As(err, &errno) || errno == syscall.ENOENT)
}

func openOnDisk(c Config, dir string) (*Tracker, error) {
	if err := datadir.MakePrivate(dir); err != nil {
		return nil, err
	}
	return openStore(c, vfs.Default, dir)
}

func openStore(c Config, fs vfs.FS, dir string) (t *Tracker, err error) {
	if c.Store, err = tracking.Open(fs, dir, c.Logger); err != nil {
		return nil, err
	}
	if t, err = New(c); err != nil {
		return nil, errors.Join(err, c.Store.Close())
	}
	return t, nil
}

const (
	diskShare = 10       // records may use at most 1/diskShare of the disk
	minSize   = 32 << 20 // size limit in bytes on a nearly full disk, or in memory
)

// SizeLimit returns the maximum size of the tracking records, given their
// current size (used), the size of the disk (total), and the free space that
// isn't needed for mail (spare). All values are in bytes.
//
// If spare is negative, the records must shrink by that amount, though not
// below minSize, so that tracking gives up its space before mail has to be
// rejected.
func SizeLimit(used, total, spare int64) int64 {
	return min(total/diskShare, max(used+spare, minSize))
}
