// Package files provides file system helpers for state that has to survive a
// crash or power failure.
//
// [WriteFile] and [Commit] replace files atomically and durably, [LockDir]
// keeps other processes out of a data directory, [ReadState] loads optional
// state files, and [Watch] reloads files when they change.
package files

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
)

// TemporaryPrefix is the name prefix for temporary files created by [WriteOwned].
const TemporaryPrefix = ".mailraft"

// WriteFile atomically and durably replaces a small file, creating it with mode 0600.
// It always uses the temporary file path+".tmp", so repeated crashes leave at
// most one behind.
func WriteFile(path string, b []byte) error {
	f, err := os.OpenFile(path+".tmp", os.O_CREATE|os.O_TRUNC|os.O_WRONLY|syscall.O_NOFOLLOW, 0o600)
	if err == nil {
		_, err = f.Write(b)
		err = Commit(f, path, err)
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return nil
}

// WriteOwned atomically and durably replaces a small file, giving it the
// specified owner and mode. It uses a random temporary filename because the
// directory may be writable by other users.
func WriteOwned(path string, b []byte, uid, gid int, mode os.FileMode) error {
	f, err := os.CreateTemp(filepath.Dir(path), TemporaryPrefix)
	if err != nil {
		return err
	}
	_, err = f.Write(b)
	return Commit(f, path, errors.Join(err, f.Chown(uid, gid), f.Chmod(mode)))
}

// Commit syncs and closes the temporary file f and renames it to path. A power
// failure leaves either the old or the new contents in place, and the new
// contents are durable once Commit returns nil.
//
// err is the result of writing f. If it's non-nil, or if the sync, close or
// rename fails, Commit removes the temporary file and returns the error.
func Commit(f *os.File, path string, err error) error {
	if err = errors.Join(err, f.Sync(), f.Close()); err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return SyncDir(filepath.Dir(path))
}

// IsDiskFull reports whether err was caused by running out of disk space,
// inodes or quota.
func IsDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// MakePublicDir creates a directory if necessary and sets its mode to 0755. It
// fails if path is a symlink, which could trick root into exposing the target.
func MakePublicDir(path string) error {
	if err := os.MkdirAll(path, 0o755); err != nil {
		return err
	}

	dir, err := os.OpenFile(path, os.O_RDONLY|syscall.O_DIRECTORY|syscall.O_NOFOLLOW, 0)
	if err != nil {
		return fmt.Errorf("%w; if this is a symlink, replace it with a directory or a bind mount", err)
	}
	return errors.Join(dir.Chmod(0o755), dir.Close())
}

// SyncDir flushes a directory's entries to disk. Without this, a power failure
// can undo the creation or renaming of a file even if the file itself was
// synced.
func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return fmt.Errorf("sync %s: %w", dir, err)
	}
	return errors.Join(d.Sync(), d.Close())
}
