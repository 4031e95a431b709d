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

// This file changes the files of single folders behind Dovecot's back, where doveadm has no command for that.

// Rescan makes Dovecot read all directories of a Maildir again. It may miss a lost file in new/ while cur/ has not changed.
func Rescan(maildir string) error {
	if !isDirectory(maildir) {
		return nil
	}

	return walk(maildir, func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil: // the user may delete a folder meanwhile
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

// ResetInbox makes Dovecot forget the UIDs in the empty inbox of a Maildir. It gets the directories of its control and index files.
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

// IsLink reports whether the directory of a folder is a symbolic link.
func IsLink(dir string) bool {
	info, err := os.Lstat(dir)
	return err == nil && info.Mode()&fs.ModeSymlink != 0
}

// DenyAccess gives the folder in a directory an ACL that takes all rights from everyone, unless it has that rule already.
func DenyAccess(dir string) error {
	const rule = "-anyone lrwstipekxa"
	path := filepath.Join(dir, "dovecot-acl")
	old, _ := readRegularFile(path) // it is usually missing
	if !isDirectory(dir) || slices.Contains(strings.Split(old, "\n"), rule) {
		return nil
	}
	return replaceFile(path, rule+"\n", time.Now())
}
