package state

import (
	"io"
	"io/fs"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// OpenReadOnly opens the database without modifying its directory, for commands
// that check or salvage a stopped member's data. The caller must not commit a
// batch or call Sync. No lock is taken, so the caller must also ensure that no
// other process is using the directory.
//
// If corruption has made Pebble lose some commits (see count.go), OpenReadOnly
// calls o.Fatal. A caller that wants to read the surviving rows anyway can
// supply a Fatal that returns, and OpenReadOnly then succeeds.
func OpenReadOnly(o Options) (*DB, error) {
	po := pebbleOptions(o)
	po.ReadOnly = true
	po.FS = readOnlyFS{o.FS}
	d, err := openPebble(o, po)
	if err != nil {
		return nil, err
	}
	if err := d.loadCommitCount(); err != nil {
		o.Fatal(wrapOpenError(o.Dir, err))
	}
	return d, nil
}

// readOnlyFS wraps a vfs.FS and rejects operations that would modify a
// directory or open a file for writing. Lock is a no-op, because Pebble creates
// a lock file even in read-only mode.
type readOnlyFS struct{ vfs.FS }

func (readOnlyFS) Lock(string) (io.Closer, error) { return io.NopCloser(nil), nil }

func permissionError(operation, path string) error {
	return &fs.PathError{Op: operation, Path: path, Err: fs.ErrPermission}
}

func (readOnlyFS) Create(name string, _ vfs.DiskWriteCategory) (vfs.File, error) {
	return nil, permissionError("create", name)
}

func (readOnlyFS) OpenReadWrite(name string, _ vfs.DiskWriteCategory, _ ...vfs.OpenOption) (vfs.File, error) {
	return nil, permissionError("open", name)
}

func (readOnlyFS) ReuseForWrite(name, _ string, _ vfs.DiskWriteCategory) (vfs.File, error) {
	return nil, permissionError("reuse", name)
}

func (readOnlyFS) Link(_, name string) error                 { return permissionError("link", name) }
func (readOnlyFS) MkdirAll(name string, _ fs.FileMode) error { return permissionError("mkdir", name) }
func (readOnlyFS) Remove(name string) error                  { return permissionError("remove", name) }
func (readOnlyFS) RemoveAll(name string) error               { return permissionError("remove", name) }
func (readOnlyFS) Rename(name, _ string) error               { return permissionError("rename", name) }
