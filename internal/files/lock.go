package files

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"
)

// ErrForeign means that a data directory belongs to another user.
var ErrForeign = errors.New("the directory belongs to another user")

// LockDir locks a data directory for this process until unlock is called, because two processes
// would destroy each other's data. It creates a missing directory.
func LockDir(dir string) (unlock func(), err error) {
	if err := MakeDir(dir); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(lockFile(dir), os.O_CREATE|os.O_RDWR|syscall.O_NOFOLLOW, 0o600)
	if errors.Is(err, fs.ErrPermission) {
		if owner := ownerOf(lockFile(dir)); owner != noOwner { // root has used the directory before
			return nil, newForeignError(dir, owner)
		}
		return nil, newForeignError(dir, ownerOf(dir))
	}
	if err != nil {
		return nil, fmt.Errorf("lock data directory: %w", err)
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		f.Close()
		return nil, fmt.Errorf("data directory %s is in use by another mailraft process: stop that process, or choose another directory", dir)
	}
	return func() { f.Close() }, nil
}

func lockFile(dir string) string { return filepath.Join(dir, "LOCK") }

// MakeDir creates a data directory if it does not exist. It returns ErrForeign if this
// process is root and the directory belongs to another user. That user could not read files that
// root creates, and could place links that make root overwrite any file of the host.
func MakeDir(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("create data directory: %w", err)
	}
	owner := ownerOf(dir)
	isForeign := owner != rootUID && owner != noOwner
	if os.Geteuid() == rootUID && isForeign {
		return newForeignError(dir, owner)
	}
	return nil
}

func newForeignError(dir string, owner int) error {
	return fmt.Errorf("data directory %s: %w: owned by %s, but running as %s; "+
		"run as the owner (sudo -u) or change the ownership of all files (chown -R)",
		dir, ErrForeign, userName(owner), userName(os.Geteuid()))
}

const (
	rootUID = 0
	noOwner = -1
)

// ownerOf returns the user id of the owner of a file, or noOwner if the file does not exist.
func ownerOf(path string) int {
	info, err := os.Stat(path)
	if err != nil {
		return noOwner
	}
	return int(info.Sys().(*syscall.Stat_t).Uid)
}

func userName(uid int) string {
	id := strconv.Itoa(uid)
	if u, err := user.LookupId(id); err == nil {
		return u.Username
	}
	return "user " + id
}

// LockForReading locks a data directory like LockDir, but creates no files.
func LockForReading(dir string) (unlock func(), err error) {
	f, err := os.Open(lockFile(dir))
	if errors.Is(err, os.ErrNotExist) {
		return func() {}, nil
	}
	if err != nil {
		return nil, fmt.Errorf("lock data directory: %w", err)
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		f.Close()
		return nil, fmt.Errorf("data directory %s is in use: stop its member first", dir)
	}
	return func() { f.Close() }, nil
}
