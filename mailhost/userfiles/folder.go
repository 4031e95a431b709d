package userfiles

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// This file modifies individual folders' files directly, bypassing Dovecot, in
// cases where doveadm has no suitable command.

// Rescan forces Dovecot to reread every folder in a Maildir by touching each
// cur/ directory. Dovecot can otherwise overlook a file lost from new/ as long
// as cur/ is unchanged. Rescan does nothing if the Maildir doesn't exist.
func Rescan(maildir string) error {
	if !isDirectory(maildir) {
		return nil
	}

	return walk(maildir, func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil: // the user may delete a folder during the walk
			return ignoreMissing(err)
		case !entry.IsDir():
			return nil
		case entry.Name() == "cur":
			if err := ignoreMissing(unix.Utimes(path, nil)); err != nil {
				return &fs.PathError{Op: "touch", Path: path, Err: err}
			}
			return fs.SkipDir
		case entry.Name() == "new", entry.Name() == "tmp":
			return fs.SkipDir
		}
		return nil
	})
}

// ResetInbox makes Dovecot discard the UIDs of an empty Maildir INBOX by
// deleting its UID list and indexes. control and index are the directories that
// hold those files.
func ResetInbox(control, index string) error {
	entries, err := os.ReadDir(index)
	err = ignoreMissing(err)
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), "dovecot.index") {
			err = errors.Join(err, ignoreMissing(os.Remove(filepath.Join(index, entry.Name()))))
		}
	}
	return errors.Join(err, ignoreMissing(os.Remove(filepath.Join(control, "dovecot-uidlist"))))
}

// IsLink reports whether dir is a symbolic link.
func IsLink(dir string) bool {
	info, err := os.Lstat(dir)
	return err == nil && info.Mode()&fs.ModeSymlink != 0
}

// ACLFile is the file in which Dovecot stores a folder's ACL.
const ACLFile = "dovecot-acl"

// DenyAccess replaces the ACL of the folder in dir with one that denies all
// rights to everyone. It does nothing if the ACL already includes that rule or
// dir doesn't exist.
func DenyAccess(dir string) error {
	// The leading "-" denies the rights that follow, with one letter for each
	// right (RFC 4314).
	const rule = "-anyone lrwstipekxa"
	path := filepath.Join(dir, ACLFile)
	old, _ := readRegularFile(path) // usually doesn't exist
	if !isDirectory(dir) || slices.Contains(strings.Split(old, "\n"), rule) {
		return nil
	}

	if err := replaceFile(path, rule+"\n", time.Now()); err != nil {
		return err
	}
	return Sync(path) // once the marker is written, nothing would repair a lost ACL
}
