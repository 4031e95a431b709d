package userfiles

import (
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Sync fsyncs a file or directory.
func Sync(path string) error {
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0) // opening a pipe would block
	if err != nil {
		return err
	}
	return errors.Join(file.Sync(), file.Close())
}

// SyncIndexLog fsyncs the transaction log in a folder's index directory. It
// includes the previous log, in case Dovecot has just rotated it.
func SyncIndexLog(index string) error {
	log := filepath.Join(index, "dovecot.index.log")
	return errors.Join(Sync(log), ignoreMissing(Sync(log+".2")))
}

// HasMainIndex reports whether Dovecot has written dovecot.index in a folder's
// index directory. A new folder has only a log.
func HasMainIndex(index string) bool { return exists(filepath.Join(index, "dovecot.index")) }

// HasUIDList reports whether a folder's control directory has a Maildir's UID list.
func HasUIDList(control string) bool { return exists(filepath.Join(control, "dovecot-uidlist")) }

// IsSameFileSystem reports whether both paths exist and are on the same file system.
func IsSameFileSystem(a, b string) bool {
	var statA, statB unix.Stat_t
	return unix.Stat(a, &statA) == nil && unix.Stat(b, &statB) == nil && statA.Dev == statB.Dev
}
