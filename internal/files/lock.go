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

// LockDir locks a data directory for this process until release is called. It creates a
// missing directory.
func LockDir(dir string) (release func(), err error) {
	if err := MakeDir(dir); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(lockFile(dir), os.O_CREATE|os.O_RDWR, 0o600)
	if errors.Is(err, fs.ErrPermission) {
		if whose := ownerOf(lockFile(dir)); whose >= 0 { // root has used the directory before
			return nil, newForeignError(dir, whose)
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
// process is root and the directory belongs to another user, who could not read files that
// root creates. This is allowed if root has used the directory before.
func MakeDir(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("make data directory: %w", err)
	}
	if whose := ownerOf(dir); os.Geteuid() == 0 && whose > 0 && ownerOf(lockFile(dir)) != 0 {
		return newForeignError(dir, whose)
	}
	return nil
}

func newForeignError(dir string, whose int) error {
	return fmt.Errorf("data directory %s: %w: its owner is %s, but this process runs as %s; run it as the owner (sudo -u), or change the owner of all files (chown -R)",
		dir, ErrForeign, userName(whose), userName(os.Geteuid()))
}

// ownerOf returns the user id of the owner of a file, or -1 if the file does not exist.
func ownerOf(path string) int {
	info, err := os.Stat(path)
	if err != nil {
		return -1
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
func LockForReading(dir string) (release func(), err error) {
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
