package state

import (
	"io"
	"io/fs"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// OpenReadOnly opens the tables without writing to the directory. It is for commands that check or
// salvage the data of a stopped member, and must leave that data as it is. The caller must not
// commit a batch or call Sync, and must make sure that no other process uses the directory.
func OpenReadOnly(o Options) (*DB, error) {
	po := pebbleOptions(o)
	po.ReadOnly = true
	po.FS = readOnlyFS{o.FS}
	d, err := openEngine(o, po)
	if err != nil {
		return nil, err
	}
	if err := d.readTally(); err != nil {
		o.Fatal(describeOpenError(o.Dir, err)) // the rows that are left can still be read
	}
	return d, nil
}

// readOnlyFS refuses the operations of vfs.FS that change a directory or open a file for writing.
// Lock succeeds without doing anything, because Pebble creates a lock file even in read-only mode.
type readOnlyFS struct{ vfs.FS }

func (readOnlyFS) Lock(string) (io.Closer, error) { return io.NopCloser(nil), nil }

func refuse(operation, path string) error {
	return &fs.PathError{Op: operation, Path: path, Err: fs.ErrPermission}
}

func (readOnlyFS) Create(name string, _ vfs.DiskWriteCategory) (vfs.File, error) {
	return nil, refuse("create", name)
}

func (readOnlyFS) OpenReadWrite(name string, _ vfs.DiskWriteCategory, _ ...vfs.OpenOption) (vfs.File, error) {
	return nil, refuse("open", name)
}

func (readOnlyFS) ReuseForWrite(name, _ string, _ vfs.DiskWriteCategory) (vfs.File, error) {
	return nil, refuse("reuse", name)
}

func (readOnlyFS) Link(_, name string) error                 { return refuse("link", name) }
func (readOnlyFS) MkdirAll(name string, _ fs.FileMode) error { return refuse("mkdir", name) }
func (readOnlyFS) Remove(name string) error                  { return refuse("remove", name) }
func (readOnlyFS) RemoveAll(name string) error               { return refuse("remove", name) }
func (readOnlyFS) Rename(name, _ string) error               { return refuse("rename", name) }
