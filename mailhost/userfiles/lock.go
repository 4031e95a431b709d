package userfiles

import (
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// lockFile is the name of a file in the home directory. It's locked during a
// UID bump, and the replication service takes the same lock to wait for a bump
// to finish. We can't lock the directory itself, since any account that can
// read it could hold that lock.
const lockFile = MarkerFile + ".lock"

// OpenLock opens a home directory's lock file for use with flock. It returns
// [fs.ErrNotExist] if there is none, in which case no UID bump is in progress.
func OpenLock(home string) (*os.File, error) { return openLock(home, 0) }

// CreateLock is like OpenLock, but creates the file and the home if necessary.
// It briefly changes the umask, so no other goroutine may be creating files.
func CreateLock(home string) (*os.File, error) {
	_ = makeHome(filepath.Clean(home)) // if this fails, so will openLock
	return openLock(home, os.O_CREATE)
}

func openLock(home string, flag int) (*os.File, error) {
	// If the file has become accessible to other accounts, say after a "chmod
	// -R", delete it so that CreateLock makes a private one. Fixing its mode
	// isn't enough, because another account may already have it open.
	path := filepath.Join(home, lockFile)
	if info, err := os.Lstat(path); err == nil && info.Mode()&^0o700 != 0 {
		_ = os.Remove(path) // if this fails, we use the exposed file, which is better than no lock
	}
	// The user could have replaced the file, so don't follow a symlink or block
	// on a FIFO.
	return os.OpenFile(path, flag|os.O_RDWR|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0o600)
}

// makeHome creates a private home. As in Dovecot, missing parents inherit the
// mode of a setgid ancestor, so that users with different uids can share them.
func makeHome(home string) error {
	ancestor := filepath.Dir(home)
	for isMissing(ancestor) && ancestor != filepath.Dir(ancestor) {
		ancestor = filepath.Dir(ancestor)
	}

	if info, err := os.Stat(ancestor); err == nil && info.Mode()&fs.ModeSetgid != 0 {
		// Clear the umask until we return, so that the mode is copied exactly.
		defer unix.Umask(unix.Umask(0))
		if err := os.MkdirAll(filepath.Dir(home), info.Mode().Perm()); err != nil {
			return err
		}
	}
	return os.MkdirAll(home, 0o700)
}
