package queuemirror

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"syscall"
	"time"
)

// We run as root, and the user of Postfix can put links into its queues. So all access is through an os.Root, and files are
// only created in directories of root. This file has these accesses. None of them is durable before its directory is synced.

// disk is a directory that no path can leave.
type disk struct {
	*os.Root
	beforeStep func(step) error
}

// step is one access to a disk.
type step struct {
	kind     stepKind
	name, to string // absolute paths
}

type stepKind int

const (
	stepList stepKind = iota
	stepCreate
	stepRename
	stepRemove
	stepSync
)

// run calls take, which accesses the disk. Only tests set beforeStep, so that they can simulate a crash before any access.
func (d disk) run(kind stepKind, name, to string, take func() error) error {
	if d.beforeStep != nil {
		if err := d.beforeStep(step{kind: kind, name: path.Join(d.Name(), name), to: path.Join(d.Name(), to)}); err != nil {
			return err
		}
	}
	return take()
}

// list returns the names in a directory.
func (d disk) list(dir string) (names []string, err error) {
	err = d.run(stepList, dir, "", func() error {
		f, err := d.OpenFile(dir, os.O_RDONLY|syscall.O_DIRECTORY, 0)
		if err != nil {
			return err
		}
		defer f.Close()

		names, err = f.Readdirnames(0)
		return err
	})
	return names, err
}

// create writes a new file, and syncs its content.
func (d disk) create(name string, content []byte, mode fs.FileMode, o owner) error {
	return d.run(stepCreate, name, "", func() error {
		if err := d.RemoveAll(name); err != nil { // a crash may have left it
			return err
		}

		f, err := d.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return err
		}
		_, err = f.Write(content)
		return errors.Join(err, f.Chown(o.uid, o.gid), f.Chmod(mode), f.Sync(), f.Close())
	})
}

// replace gives a private file new content, so that a crash leaves the old or the new one.
func (d disk) replace(name string, content []byte) error {
	temporary := path.Join(path.Dir(name), ".new")
	if err := d.create(temporary, content, 0o600, owner{uid: os.Geteuid(), gid: os.Getegid()}); err != nil {
		return err
	}
	return d.rename(temporary, name)
}

// makeDirs creates the private directories that are missing, in the given order, and makes their names durable.
func (d disk) makeDirs(dirs ...string) error {
	for _, dir := range dirs {
		if err := d.run(stepCreate, dir, "", func() error { return d.MkdirAll(dir, 0o700) }); err != nil {
			return err
		}
		if err := d.sync(path.Dir(dir)); err != nil {
			return err
		}
	}
	return nil
}

func (d disk) rename(from, to string) error {
	return d.run(stepRename, from, to, func() error { return d.Rename(from, to) })
}

// remove removes a file or a whole directory, which may be missing.
func (d disk) remove(name string) error {
	return d.run(stepRemove, name, "", func() error { return d.RemoveAll(name) })
}

// sync makes the names in directories durable.
func (d disk) sync(dirs ...string) error {
	for _, dir := range dirs {
		err := d.run(stepSync, dir, "", func() error {
			f, err := d.OpenFile(dir, os.O_RDONLY|syscall.O_DIRECTORY, 0)
			if err != nil {
				return err
			}
			return errors.Join(f.Sync(), f.Close())
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// isMissing reports whether a name is known not to exist. It is false if the disk fails.
func (d disk) isMissing(name string) bool {
	_, err := d.Lstat(name)
	return errors.Is(err, fs.ErrNotExist)
}

// expire removes the entries of a directory that have not changed for some time.
func (d disk) expire(dir string, age time.Duration) error {
	names, err := d.list(dir)
	for _, name := range names {
		name = path.Join(dir, name)
		if info, failure := d.Lstat(name); failure == nil && time.Since(info.ModTime()) > age {
			err = errors.Join(err, d.remove(name))
		}
	}
	return err
}

// owner is the user and the group of a file.
type owner struct{ uid, gid int }

func ownerOf(info fs.FileInfo) owner {
	s := info.Sys().(*syscall.Stat_t)
	return owner{uid: int(s.Uid), gid: int(s.Gid)}
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
