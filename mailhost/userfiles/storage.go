package userfiles

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Replication never deletes a mailbox outright. It archives the passive
// server's copy by renaming its directories, and deletes the archives later:
//
//	NAME.mailraft-TIME         a damaged mailbox, before it's copied afresh (Archive, Prune)
//	NAME.mailraft-former-TIME  a removed user's mailbox (Retire, Erase)
//
// Only names that match these forms exactly are ever deleted, so an
// administrator can keep an archive by renaming it.

// archiveRetention is how long Prune keeps an archive.
const archiveRetention = 7 * 24 * time.Hour

// hiddenDir is the subdirectory of a home that holds the hidden folders, which
// only doveadm can see. They contain quarantined mail and the messages that
// doveadm has expunged, including those removed by replication.
const hiddenDir = "mailraft-removed"

// Storage describes where one server keeps a user's files.
type Storage struct {
	Owner string   `json:"Owner"` // UID:GID; empty if the storage is unknown
	Home  string   `json:"Home"`  // holds Sieve scripts and hiddenDir
	Paths []string `json:"Paths"` // INBOX's mail, index and control directories; the mail directory comes first
}

// inboxSuffix matches the part of INBOX's path below the mailbox's root
// directory, in any mailbox format: /INBOX, /.INBOX, /mailboxes/INBOX or
// /mailboxes/INBOX/dbox-Mails, for example.
var inboxSuffix = regexp.MustCompile(`^/(mailboxes/INBOX(/[^/]+)?|\.?INBOX)$`)

// MailboxRoot converts one of INBOX's directories to the mailbox root that holds
// the folder list. It returns dir unchanged if it has no INBOX suffix.
func MailboxRoot(dir string) string {
	for _, part := range []string{"/mailboxes/", "/"} {
		if i := strings.LastIndex(dir, part); i >= 0 && inboxSuffix.MatchString(dir[i:]) {
			return dir[:i]
		}
	}
	return dir
}

// Directories applies [MailboxRoot] to s.Paths and extra, and returns the
// results without duplicates and with parents before their children. It omits
// relative paths and "/".
func (s Storage) Directories(extra ...string) (all []string) {
	for _, path := range slices.Concat(s.Paths, extra) {
		if dir := filepath.Clean(MailboxRoot(path)); filepath.IsAbs(dir) && dir != "/" {
			all = append(all, dir)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// Archive prunes expired archives, then renames each of the mailbox's
// directories to NAME.mailraft-TIME, where TIME is now in Unix seconds. The
// hidden folders stay in place, because they may hold mail that must not expire
// with the archive. It returns the new paths.
//
// If a directory is a symbolic link, its target is archived and replaced with
// an empty directory, so that the new mail goes to the same disk.
func (s Storage) Archive(now time.Time) (archives []string, err error) {
	if err := s.Prune(now); err != nil {
		return nil, err
	}

	isDone := map[string]bool{}
	for _, dir := range s.Directories() {
		if !exists(dir) { // it may have been renamed along with its parent
			continue
		}

		rename, hidden := os.Rename, s.hiddenPathIn(dir)
		if IsLink(dir) {
			dir, rename = followLink(dir), renameAndRecreate
		}
		if isDone[dir] { // two paths lead to the same directory
			continue
		}

		archive := fmt.Sprint(dir, ".mailraft-", now.Unix())
		if err := rename(dir, archive); err != nil {
			return nil, err
		}
		isDone[dir], archives = true, append(archives, archive)

		// If dir contained the home, move the hidden folders back.
		if from, to := filepath.Join(archive, hidden), filepath.Join(dir, hidden); isDirectory(from) {
			if err := errors.Join(os.MkdirAll(filepath.Dir(to), 0o700), os.Rename(from, to)); err != nil {
				return nil, err
			}
		}
	}
	return archives, nil
}

// hiddenPathIn returns where to look for the hidden folders in dir or its
// archives, as a relative path. If the home doesn't appear to be inside dir, a
// link could still make them the same directory.
func (s Storage) hiddenPathIn(dir string) string {
	if home, err := filepath.Rel(dir, s.Home); err == nil && filepath.IsLocal(home) {
		return filepath.Join(home, hiddenDir)
	}
	return hiddenDir
}

// followLink returns the target of path if it's a symbolic link that can be
// resolved, and otherwise path itself.
func followLink(path string) string {
	if target, err := filepath.EvalSymlinks(path); err == nil && IsLink(path) {
		return target
	}
	return path
}

// renameAndRecreate renames dir, and puts an empty directory with the same
// permissions in its place. That directory is created first, so that a full
// disk can't leave a link to dir dangling.
func renameAndRecreate(dir, newName string) error {
	var old unix.Stat_t
	if err := unix.Stat(dir, &old); err != nil {
		return &fs.PathError{Op: "stat", Path: dir, Err: err}
	}

	empty := dir + ".mailraft-new"
	if err := os.MkdirAll(empty, 0o700); err != nil {
		return fmt.Errorf("cannot replace the link target %s: %w; let its owner write to the parent directory", dir, err)
	}
	_ = os.Chown(empty, -1, int(old.Gid)) // the owner may not belong to that group
	if err := unix.Chmod(empty, uint32(old.Mode&0o7777)); err != nil {
		return &fs.PathError{Op: "chmod", Path: empty, Err: err}
	}

	if err := os.Rename(dir, newName); err != nil {
		return errors.Join(err, os.Remove(empty))
	}
	return os.Rename(empty, dir)
}

// Prune deletes the archives created by [Storage.Archive] that are at least a
// week old. It keeps any that still contain the hidden folders because
// archiving was interrupted.
func (s Storage) Prune(now time.Time) (err error) {
	for _, dir := range s.Directories() {
		err = errors.Join(err, s.pruneArchives(dir, now))
	}
	return err
}

// archiveTime matches the ten-digit Unix time in an archive's name. A date
// typed by an administrator is safe from pruning: 20250131 is too short to
// match, and 2025013112 parses as a time in 2034.
var archiveTime = regexp.MustCompile(`^[1-9][0-9]{9}$`)

func (s Storage) pruneArchives(dir string, now time.Time) error {
	parent, name := filepath.Split(followLink(dir))
	entries, _ := os.ReadDir(parent) // if the owner can't list the parent, there's nothing we can prune

	for _, entry := range entries {
		suffix, isArchive := strings.CutPrefix(entry.Name(), name+".mailraft-")
		if !isArchive || !archiveTime.MatchString(suffix) {
			continue
		}

		seconds, _ := strconv.ParseInt(suffix, 10, 64)
		path := filepath.Join(parent, entry.Name())
		isExpired := now.Sub(time.Unix(seconds, 0)) >= archiveRetention
		wasInterrupted := isDirectory(filepath.Join(path, s.hiddenPathIn(dir)))
		if isExpired && isDirectory(path) && !wasInterrupted {
			if err := removeAll(path); err != nil {
				return err
			}
		}
	}
	return nil
}

// Content indicates whether a [Storage] contains mail.
type Content string

// Results of [Storage.Inspect].
const (
	HasMail   Content = "mail"
	HasNoMail Content = "empty"   // only the files that Dovecot creates in an empty mailbox
	IsMissing Content = "missing" // the mail directory doesn't exist
)

// Inspect checks whether the storage contains any mail. To be safe, every
// regular file that isn't a known control file counts as mail, and if a
// directory can't be read, it returns HasMail with the error. s.Paths must not
// be empty.
func (s Storage) Inspect() (Content, error) {
	if isMissing(MailboxRoot(s.Paths[0])) {
		return IsMissing, nil
	}

	content := HasNoMail
	for _, dir := range s.allDirectories() {
		if isMissing(dir) {
			continue
		}

		err := walk(dir, func(_ string, entry fs.DirEntry, err error) error {
			if err == nil && entry.Type().IsRegular() && !controlFile.MatchString(entry.Name()) {
				content = HasMail
				return fs.SkipAll
			}
			return err
		})
		if err != nil || content == HasMail {
			return HasMail, err
		}
	}
	return content, nil
}

// controlFile matches the names of files that Dovecot and this package create
// even in an empty mailbox.
var controlFile = regexp.MustCompile(`^(dovecot|maildir|subscriptions$|` + MarkerFile + `|` + preparedFile + `)`)

// allDirectories is like Directories, but includes the hidden folders.
func (s Storage) allDirectories() []string {
	return s.Directories(filepath.Join(s.Home, hiddenDir))
}

func retiredName(path string, removedAt int64) string {
	return fmt.Sprint(path, ".mailraft-former-", removedAt)
}

// Retire archives a removed user's directories and Sieve scripts by renaming
// them to NAME.mailraft-former-TIME, where TIME is removedAt, in Unix seconds.
// It also removes the [Marker]. If it's interrupted, calling it again with the
// same removedAt finishes the job. It returns the path of the archive that
// holds the mail, or "" if there is none. s.Paths must not be empty.
//
// Unlike [Storage.Archive], it renames a symbolic link rather than its target,
// which may be the mailbox of a user who still exists.
func (s Storage) Retire(removedAt int64) (archive string, err error) {
	for _, dir := range s.allDirectories() {
		if retired := retiredName(dir, removedAt); !exists(retired) && !isMissing(dir) {
			if err := os.Rename(dir, retired); err != nil {
				return "", err
			}
		}
	}

	// If the username is reused, the old scripts could forward the new user's
	// mail to the previous owner.
	err = s.visitScripts(func(path string) error {
		if !isScript(path) {
			return nil
		}
		return os.Rename(path, retiredName(path, removedAt))
	})
	if err := errors.Join(err, RemoveMarker(s.Home)); err != nil {
		return "", err
	}

	// Return the mail directory's archive. If there was no mail directory, the
	// hidden folders may still have held mail, so return theirs instead.
	for _, dir := range []string{MailboxRoot(s.Paths[0]), filepath.Join(s.Home, hiddenDir)} {
		if retired := retiredName(filepath.Clean(dir), removedAt); exists(retired) {
			return retired, nil
		}
	}
	return "", nil
}

// Erase deletes everything that [Storage.Retire] renamed with the same
// removedAt, along with the archives that [Storage.Prune] would delete.
func (s Storage) Erase(removedAt int64, now time.Time) error {
	for _, dir := range s.allDirectories() {
		if err := errors.Join(removeAll(retiredName(dir, removedAt)), s.pruneArchives(dir, now)); err != nil {
			return err
		}
	}

	return s.visitScripts(func(path string) error {
		if original, isRetired := strings.CutSuffix(path, retiredName("", removedAt)); !isRetired || !isScript(original) {
			return nil
		}
		return os.Remove(path)
	})
}

func isScript(path string) bool {
	return slices.Contains([]string{".sieve", ".svbin"}, filepath.Ext(path))
}

// visitScripts calls visit for each file or link that could be a Sieve script,
// meaning those in the home or its immediate subdirectories. It skips archives
// and unreadable directories.
func (s Storage) visitScripts(visit func(path string) error) error {
	if !isDirectory(s.Home) {
		return nil
	}

	top := filepath.Clean(s.Home)
	return walk(top, func(path string, entry fs.DirEntry, err error) error {
		path = filepath.Clean(path)
		mayHaveScripts := filepath.Dir(path) == top && !strings.Contains(filepath.Base(path), ".mailraft-")
		switch {
		case path == top:
			return err
		case !entry.IsDir():
			return visit(path)
		case err != nil || !mayHaveScripts:
			return fs.SkipDir
		}
		return nil
	})
}

// walk is like filepath.WalkDir, but follows dir itself if it's a symbolic link.
func walk(dir string, visit fs.WalkDirFunc) error { return filepath.WalkDir(dir+"/", visit) }

// removeAll is like os.RemoveAll, but doesn't block forever if the user has
// replaced the parent directory with a named pipe.
func removeAll(path string) error {
	parent, name := filepath.Split(path)
	return os.RemoveAll(parent + "./" + name) // "./" fails unless parent is a directory
}

// isMissing reports whether path definitely doesn't exist. Unlike
// !exists(path), it's false for a dangling link and for errors such as
// permission denied.
func isMissing(path string) bool {
	_, err := os.Lstat(path)
	return errors.Is(err, fs.ErrNotExist)
}
