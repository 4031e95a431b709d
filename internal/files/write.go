// Package files locks data directories, and writes files so that they survive a power failure.
package files

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
)

// TemporaryPrefix begins the names of the temporary files of WriteOwned.
const TemporaryPrefix = ".mailraft"

// WriteFile atomically replaces a small private file. The temporary file has a fixed name, so that crashes leave at most one.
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

// WriteOwned atomically replaces a small file, and gives it an owner and a mode. The temporary file has a random name, because
// other users may be able to write to the directory.
func WriteOwned(path string, b []byte, uid, gid int, mode os.FileMode) error {
	f, err := os.CreateTemp(filepath.Dir(path), TemporaryPrefix)
	if err != nil {
		return err
	}
	_, err = f.Write(b)
	return Commit(f, path, errors.Join(err, f.Chown(uid, gid), f.Chmod(mode)))
}

// Commit closes a temporary file, and renames it to path, so that a power failure leaves either the old or the new contents.
// The new contents are durable when it returns. If writing has failed with err, or if a step fails, it removes the temporary file.
func Commit(f *os.File, path string, err error) error {
	if err = errors.Join(err, f.Sync(), f.Close()); err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return SyncDir(filepath.Dir(path))
}

// IsDiskFull reports whether err is due to a lack of space, inodes or quota.
func IsDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// MakePublicDir creates a directory if necessary and sets its mode to 0755. It
// refuses a symlink, which could trick root into exposing the target.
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

// SyncDir makes the names in a directory durable. Without it, a power failure can undo the creation or
// the renaming of a file, even if the file itself was synced.
func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return fmt.Errorf("sync %s: %w", dir, err)
	}
	return errors.Join(d.Sync(), d.Close())
}
