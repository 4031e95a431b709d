package files

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
)

// ErrWrongOwner indicates that a data directory is owned by another user.
var ErrWrongOwner = errors.New("the directory belongs to another user")

// LockDir takes an exclusive lock on a data directory, creating the directory
// if necessary, so that two processes can't corrupt each other's data. Call
// unlock to release the lock.
//
// It fails immediately if the lock is already held. It returns [ErrWrongOwner]
// if we lack permission to open the lock file, or if we're running as root and
// another user owns the directory.
func LockDir(dir string) (unlock func(), err error) {
	if err := MakeDir(dir); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(lockFile(dir), os.O_CREATE|os.O_RDWR|syscall.O_NOFOLLOW, 0o600)
	// To explain a permission error, name the lock file's owner if the file
	// exists, and the directory's otherwise.
	if errors.Is(err, fs.ErrPermission) {
		if owner := ownerOf(lockFile(dir)); owner != noOwner { // for example, root, after an earlier run with sudo
			return nil, newWrongOwnerError(dir, owner)
		}
		return nil, newWrongOwnerError(dir, ownerOf(dir))
	}
	if err != nil {
		return nil, fmt.Errorf("lock data directory: %w", err)
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		f.Close()
		return nil, fmt.Errorf("data directory %s is in use by another mailraft process: stop that process, or choose another directory", dir)
	}
	return func() { Release(f) }, nil
}

// LockName is the name of the file that [LockDir] creates.
const LockName = "LOCK"

func lockFile(dir string) string { return filepath.Join(dir, LockName) }

// MakeDir creates a data directory if it doesn't exist. When running as root,
// it returns [ErrWrongOwner] if another user owns the directory. That user
// wouldn't be able to read the files we create, and could plant links that
// trick us into overwriting any file on the host.
func MakeDir(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("create data directory: %w", err)
	}
	owner := ownerOf(dir)
	isForeign := owner != rootUID && owner != noOwner
	if os.Geteuid() == rootUID && isForeign {
		return newWrongOwnerError(dir, owner)
	}
	return nil
}

// ChownDir makes uid and gid the owners of dir, unless uid already owns it. It
// fails rather than follow a symlink out of a directory that belongs to anyone
// but the caller or root, because that account may have planted it.
func ChownDir(dir string, uid, gid int) error {
	dir, err := filepath.Abs(dir)
	if err != nil || ownerOf(dir) == uid {
		return err
	}

	top, rest := splitAtForeignDir(dir)
	root, err := os.OpenRoot(top)
	if err != nil {
		return err
	}
	defer root.Close()
	return root.Chown(filepath.Join(".", rest), uid, gid)
}

// splitAtForeignDir follows an absolute path, including its symlinks, as far as
// the first directory that belongs to neither the caller nor root. It returns
// that directory and the rest of the path.
func splitAtForeignDir(path string) (top, rest string) {
	const linksMax = 40 // as in Linux
	top, rest = "/", path
	for links := 0; rest != "" && (ownerOf(top) == rootUID || ownerOf(top) == os.Geteuid()); {
		var name string
		name, rest, _ = strings.Cut(rest, "/")
		target, err := os.Readlink(filepath.Join(top, name))
		if err != nil {
			top = filepath.Join(top, name)
			continue
		}

		if links++; links > linksMax {
			return top, filepath.Join(name, rest)
		}
		if filepath.IsAbs(target) {
			top = "/"
		}
		rest = target + "/" + rest
	}
	return top, rest
}

func newWrongOwnerError(dir string, owner int) error {
	return fmt.Errorf("data directory %s: %w: owned by %s, but running as %s; "+
		"run as the owner (sudo -u) or change the ownership of all files (chown -R)",
		dir, ErrWrongOwner, userName(owner), userName(os.Geteuid()))
}

const (
	rootUID = 0
	noOwner = -1
)

// ownerOf returns the UID of a file's owner, or noOwner if the file is missing
// or inaccessible.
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

// LockForReading takes the same exclusive lock as [LockDir], for commands that
// only inspect a data directory and must leave it untouched. It never creates
// anything, so if the lock file doesn't exist, it succeeds without locking.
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
	return func() { Release(f) }, nil
}
