package tracker

import (
	"errors"
	"os"
	"syscall"

	"mailraft/member/datadir"
	"mailraft/store/tracking"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Open returns a tracker with the records in dir. It sets c.Store. The records must never keep a member
// from starting. If they are damaged, Open begins new ones, and the missing records are copied from other
// members. If the disk does not let it read or write them, the new ones stay in memory until the next start.
//
// A tracking record says what became of one message, for "mailraft track".
func Open(c Config, dir string) (*Tracker, error) {
	t, err := openOnDisk(c, dir)
	if isDamage(err) {
		c.Logger.Error("tracking records are corrupt, will copy them from other members", "error", err)
		if err = os.RemoveAll(dir); err == nil {
			t, err = openOnDisk(c, dir)
		}
	}
	if err == nil {
		return t, nil
	}
	c.Logger.Error("cannot open tracking records; new records will be kept in memory until this member restarts",
		"error", err)
	c.SizeMax = func(int64) int64 { return sizeMin }
	c.MayCopy = func() bool { return false }
	return openStore(c, vfs.NewMem(), dir)
}

// isDamage reports whether an error is caused by wrong or missing files, and not by the disk or by permissions.
func isDamage(err error) bool {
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
	diskShare = 10       // the tracking records may use at most 1/diskShare of the disk
	sizeMin   = 32 << 20 // limit in bytes if the disk is nearly full, or if the records are kept in memory
)

// LimitSize returns how many bytes the tracking records may need on a disk. spare is the free space that mail
// does not need. If it is negative, the records shrink by this amount, so that they never cause mail to be rejected.
func LimitSize(used, total, spare int64) int64 {
	return min(total/diskShare, max(used+spare, sizeMin))
}
