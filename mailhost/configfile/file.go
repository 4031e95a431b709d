package configfile

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"syscall"
	"time"

	"mailraft/internal/files"
	"mailraft/internal/system"
)

// This file reads and writes files without following symlinks.
//
// We run as root in directories owned by accounts such as _rspamd, which can
// swap any path component for a symlink at any time. os.Root alone isn't
// enough, because it follows symlinks that stay inside the root. Instead we
// open one component at a time, and verify that we got the inode that Lstat
// saw.

// maxFileSize is the size limit in bytes, since whole files are held in memory.
const maxFileSize = 128 << 20

var errSpecial = errors.New("the path contains a symlink or special file")

// File is a regular file with its contents, along with everything needed to
// recreate it on the other server.
type File struct {
	Path    string // absolute
	Data    []byte
	Access  *Access
	Parents map[string]*Access // ancestor directories by path; used to create missing ones
	Usage   Usage              // how the exporting server uses the file

	modTime time.Time // zero means the time of writing
}

// Access is a file's ownership and mode. Only the user and group names are sent
// to the other server, because numeric IDs depend on the order in which
// packages were installed.
type Access struct {
	User, Group string
	Mode        fs.FileMode

	uid, gid int
}

// accessOf returns a file's numeric owner and permission bits. It leaves User
// and Group empty.
func accessOf(info fs.FileInfo) *Access {
	stat := info.Sys().(*syscall.Stat_t)
	return &Access{Mode: info.Mode().Perm(), uid: int(stat.Uid), gid: int(stat.Gid)}
}

// openDir opens the directory at the absolute path name without following
// symlinks. If that directory or an ancestor is missing and its path is a key
// in creatable, it's created with the owner and mode given there.
func openDir(name string, creatable map[string]*Access) (*os.Root, error) {
	if name == "/" {
		return os.OpenRoot(system.Path("/"))
	}
	parent, err := openDir(path.Dir(name), creatable)
	if err != nil {
		return nil, err
	}
	defer parent.Close()

	base, access := path.Base(name), creatable[name]
	expected, err := parent.Lstat(base)
	isNew := errors.Is(err, fs.ErrNotExist) && access != nil
	if isNew {
		if err := access.resolveOwnerIDs(); err != nil {
			return nil, err
		}
		if err := parent.Mkdir(base, 0o700); err != nil {
			return nil, err
		}
		expected, err = parent.Lstat(base)
	}
	if err != nil || !expected.IsDir() {
		return nil, cmp.Or(err, errSpecial)
	}

	// OpenRoot would follow a symlink that was swapped in after Lstat, so check
	// that we get the same directory.
	dir, err := parent.OpenRoot(base)
	if err != nil {
		return nil, err
	}
	if opened, _ := dir.Stat("."); !os.SameFile(expected, opened) {
		err = errSpecial
	} else if isNew {
		err = errors.Join(dir.Chown(".", access.uid, access.gid), dir.Chmod(".", access.Mode))
	}
	if err != nil {
		dir.Close()
		return nil, err
	}
	return dir, nil
}

// read reads a regular file. It returns errSpecial rather than follow a symlink.
func read(name string) (File, error) {
	dir, err := openDir(path.Dir(name), nil)
	if err != nil {
		return File{}, err
	}
	defer dir.Close()

	expected, err := dir.Lstat(path.Base(name))
	if err != nil || !expected.Mode().IsRegular() {
		return File{}, cmp.Or(err, errSpecial)
	}
	if expected.Size() > maxFileSize {
		return File{}, fmt.Errorf("the file is larger than %d MiB", maxFileSize>>20)
	}

	f, err := dir.OpenFile(path.Base(name), os.O_RDONLY|syscall.O_NONBLOCK, 0) // don't block if it was swapped for a FIFO after Lstat
	if err != nil {
		return File{}, err
	}
	defer f.Close()
	if opened, _ := f.Stat(); !os.SameFile(expected, opened) {
		return File{}, errSpecial
	}

	data, err := io.ReadAll(io.LimitReader(f, maxFileSize))
	return File{Path: name, Data: data, Access: accessOf(expected), modTime: expected.ModTime()}, err
}

// write atomically creates or replaces the file, creating any missing
// directories that are listed in f.Parents. f.Access must already have its
// numeric IDs for this host.
func (f File) write() error {
	dir, err := openDir(path.Dir(f.Path), f.Parents)
	if err != nil {
		return err
	}
	defer dir.Close()

	temp := files.TemporaryPrefix + rand.Text()
	out, err := dir.OpenFile(temp, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer dir.Remove(temp)

	_, err = out.Write(f.Data)
	err = errors.Join(err, out.Chown(f.Access.uid, f.Access.gid), out.Chmod(f.Access.Mode), dir.Chtimes(temp, f.modTime, f.modTime))
	if err := errors.Join(err, out.Sync(), out.Close()); err != nil {
		return err
	}
	return dir.Rename(temp, path.Base(f.Path))
}

func remove(name string) error {
	dir, err := openDir(path.Dir(name), nil)
	if err != nil {
		return err
	}
	defer dir.Close()
	return dir.Remove(path.Base(name))
}
