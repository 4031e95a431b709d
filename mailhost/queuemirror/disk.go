package queuemirror

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"syscall"
	"time"
)

// A disk provides file operations confined to one directory tree. We run as
// root, and the postfix user could plant symlinks in its queues, so all access
// goes through an os.Root and we only create files in directories owned by
// root.
//
// Creating, renaming or removing a file isn't durable until its directory has
// been synced.
type disk struct {
	*os.Root
	beforeStep func(step) error
}

// A step describes one file operation, for fault injection in tests.
type step struct {
	kind     stepKind
	name, to string // absolute paths; to is only meaningful for a rename
}

type stepKind int

const (
	stepList stepKind = iota
	stepCreate
	stepRename
	stepRemove
	stepSync
)

// runStep performs the file operation op, which kind, name and to describe as in
// [step]. It first calls beforeStep, which tests set to simulate a crash at any
// point.
func (d disk) runStep(kind stepKind, name, to string, op func() error) error {
	if d.beforeStep != nil {
		if err := d.beforeStep(step{kind: kind, name: path.Join(d.Name(), name), to: path.Join(d.Name(), to)}); err != nil {
			return err
		}
	}
	return op()
}

// list returns the names in a directory.
func (d disk) list(dir string) (names []string, err error) {
	err = d.runStep(stepList, dir, "", func() error {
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

// create writes and syncs a new file, replacing any existing one. It doesn't
// sync the directory.
func (d disk) create(name string, content []byte, mode fs.FileMode, o owner) error {
	return d.runStep(stepCreate, name, "", func() error {
		if err := d.RemoveAll(name); err != nil { // may be left over from a crash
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

// replace atomically replaces the named file with one that only we can access.
// It doesn't sync the directory.
func (d disk) replace(name string, content []byte) error {
	temporary := path.Join(path.Dir(name), ".new")
	if err := d.create(temporary, content, 0o600, owner{uid: os.Geteuid(), gid: os.Getegid()}); err != nil {
		return err
	}
	return d.rename(temporary, name)
}

// makeDirs durably creates any missing directories, in order, with mode 0700.
func (d disk) makeDirs(dirs ...string) error {
	for _, dir := range dirs {
		if err := d.runStep(stepCreate, dir, "", func() error { return d.MkdirAll(dir, 0o700) }); err != nil {
			return err
		}
		if err := d.sync(path.Dir(dir)); err != nil {
			return err
		}
	}
	return nil
}

func (d disk) rename(from, to string) error {
	return d.runStep(stepRename, from, to, func() error { return d.Rename(from, to) })
}

// remove removes a file or directory tree. It succeeds if name doesn't exist.
func (d disk) remove(name string) error {
	return d.runStep(stepRemove, name, "", func() error { return d.RemoveAll(name) })
}

// sync fsyncs each directory.
func (d disk) sync(dirs ...string) error {
	for _, dir := range dirs {
		err := d.runStep(stepSync, dir, "", func() error {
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

// isMissing reports whether name definitely doesn't exist. It returns false on
// an I/O error.
func (d disk) isMissing(name string) bool {
	_, err := d.Lstat(name)
	return errors.Is(err, fs.ErrNotExist)
}

// expire removes the entries in dir that were last modified more than maxAge ago.
func (d disk) expire(dir string, maxAge time.Duration) error {
	names, err := d.list(dir)
	for _, name := range names {
		name = path.Join(dir, name)
		if info, statErr := d.Lstat(name); statErr == nil && time.Since(info.ModTime()) > maxAge {
			err = errors.Join(err, d.remove(name))
		}
	}
	return err
}

// An owner is a file's user and group.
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
