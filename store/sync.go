package store

import (
	"errors"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// SyncDir flushes the entries of a directory in fs to disk, so that creating,
// renaming or removing a file there survives a power failure.
func SyncDir(fs vfs.FS, dir string) error {
	d, err := fs.OpenDir(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
