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
)

// The synchronization never deletes a mailbox. It renames its directories, and deletes these archives after some time:
//
//	NAME.mailraft-TIME           a damaged mailbox of the passive server, before its reseed (Archive, Prune)
//	NAME.mailraft-former-TIME    the passive mailbox of a removed user (Retire, Erase)
//
// Invariant: only a file whose whole name has one of these forms is deleted. So an administrator keeps an archive by renaming it.

// archiveKeepTime is how long Prune leaves an archive alone.
const archiveKeepTime = 7 * 24 * time.Hour

// removedDir is the directory in a home that has the folders which only doveadm knows, with quarantined mail.
const removedDir = "mailraft-removed"

// Storage is the place where one server keeps the files of a user.
type Storage struct {
	Owner string   `json:"Owner"` // UID:GID; empty if the storage is unknown
	Home  string   `json:"Home"`  // has the Sieve scripts, and the mail that doveadm has removed
	Paths []string `json:"Paths"` // of the mail, the indexes and the control files of INBOX, with the mail first
}

// inboxSuffix matches the part of the path of INBOX that follows the directory of the folder list, in each format.
var inboxSuffix = regexp.MustCompile(`^/(mailboxes/INBOX(/[^/]+)?|\.?INBOX)$`)

// TrimInbox returns the directory of the folder list for a directory of INBOX.
func TrimInbox(dir string) string {
	for _, part := range []string{"/mailboxes/", "/"} {
		if i := strings.LastIndex(dir, part); i >= 0 && inboxSuffix.MatchString(dir[i:]) {
			return dir[:i]
		}
	}
	return dir
}

// ListDirectories returns the directories of the mailbox, and some further ones. Each comes once, and after its parents.
func (s Storage) ListDirectories(further ...string) (all []string) {
	for _, path := range slices.Concat(s.Paths, further) {
		if dir := filepath.Clean(TrimInbox(path)); filepath.IsAbs(dir) && dir != "/" {
			all = append(all, dir)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// Archive renames the directories of the mailbox, after it has pruned their old archives.
func (s Storage) Archive(now time.Time) error {
	if err := s.Prune(now); err != nil {
		return err
	}

	for _, dir := range s.ListDirectories() {
		if !exists(dir) { // it may have moved with its parent
			continue
		}

		archive := fmt.Sprint(dir, ".mailraft-", now.Unix())
		if err := os.Rename(dir, archive); err != nil {
			return err
		}

		// If that was the home too, the hidden folders stay, because they can have mail that must not expire.
		if hidden := filepath.Join(archive, removedDir); isDirectory(hidden) {
			if err := errors.Join(os.MkdirAll(dir, 0o700), os.Rename(hidden, filepath.Join(dir, removedDir))); err != nil {
				return err
			}
		}
	}
	return nil
}

// Prune deletes the archives of the mailbox that are older than a week.
func (s Storage) Prune(now time.Time) (err error) {
	for _, dir := range s.ListDirectories() {
		err = errors.Join(err, pruneArchives(dir, now))
	}
	return err
}

// archiveTime matches the time in the name of an archive. A date that an administrator has typed is shorter, or lies in the future.
var archiveTime = regexp.MustCompile(`^[1-9][0-9]{9}$`)

func pruneArchives(dir string, now time.Time) error {
	parent, name := filepath.Split(dir)
	entries, _ := os.ReadDir(parent) // an owner who may not list the parent cannot find the archives

	for _, entry := range entries {
		suffix, isArchive := strings.CutPrefix(entry.Name(), name+".mailraft-")
		if !isArchive || !archiveTime.MatchString(suffix) {
			continue
		}

		seconds, _ := strconv.ParseInt(suffix, 10, 64) // it has ten digits
		path := filepath.Join(parent, entry.Name())
		isExpired := now.Sub(time.Unix(seconds, 0)) >= archiveKeepTime
		wasInterrupted := isDirectory(filepath.Join(path, removedDir))
		if isExpired && isDirectory(path) && !wasInterrupted {
			if err := removeAll(path); err != nil {
				return err
			}
		}
	}
	return nil
}

// Content says whether a storage has mail.
type Content string

// The results of Inspect.
const (
	HasMail   Content = "mail"
	HasNoMail Content = "empty"   // it has only the files that Dovecot writes into an empty mailbox
	IsMissing Content = "missing" // the directory of the mail does not exist
)

// Inspect looks for mail. It returns an error if it cannot read a directory, because that proves nothing.
func (s Storage) Inspect() (Content, error) {
	if isMissing(TrimInbox(s.Paths[0])) {
		return IsMissing, nil
	}

	content := HasNoMail
	for _, dir := range s.listAllDirectories() {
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

// controlFile matches the names of the files that Dovecot and this package write into an empty mailbox.
var controlFile = regexp.MustCompile(`^(dovecot|maildir|subscriptions$|` + MarkerFile + `)`)

func (s Storage) listAllDirectories() []string {
	return s.ListDirectories(filepath.Join(s.Home, removedDir))
}

func nameRetired(path string, stamp int64) string {
	return fmt.Sprint(path, ".mailraft-former-", stamp)
}

// Retire renames the directories and the Sieve scripts of a removed user. stamp is the time in their new names, in seconds.
// Repeating it with the same stamp only finishes the work. It returns the archive with the mail, or "" if there was none.
func (s Storage) Retire(stamp int64) (archive string, err error) {
	for _, dir := range s.listAllDirectories() {
		if retired := nameRetired(dir, stamp); !exists(retired) && !isMissing(dir) {
			if err := os.Rename(dir, retired); err != nil {
				return "", err
			}
		}
	}

	// The scripts may forward mail to the former owner.
	err = s.visitScripts(func(path string) error {
		if !isScript(path) {
			return nil
		}
		return os.Rename(path, nameRetired(path, stamp))
	})
	if err := errors.Join(err, RemoveMarker(s.Home)); err != nil {
		return "", err
	}

	for _, dir := range []string{TrimInbox(s.Paths[0]), filepath.Join(s.Home, removedDir)} {
		if retired := nameRetired(filepath.Clean(dir), stamp); exists(retired) {
			return retired, nil
		}
	}
	return "", nil
}

// Erase deletes the files that Retire has renamed with the same stamp, and the expired archives of the mailbox.
func (s Storage) Erase(stamp int64, now time.Time) error {
	for _, dir := range s.listAllDirectories() {
		if err := errors.Join(removeAll(nameRetired(dir, stamp)), pruneArchives(dir, now)); err != nil {
			return err
		}
	}

	return s.visitScripts(func(path string) error {
		if original, isRetired := strings.CutSuffix(path, nameRetired("", stamp)); !isRetired || !isScript(original) {
			return nil
		}
		return os.Remove(path)
	})
}

func isScript(path string) bool {
	return slices.Contains([]string{".sieve", ".svbin"}, filepath.Ext(path))
}

// visitScripts calls visit for each file or link that may be a Sieve script: those in the home, and in its directories.
// It leaves out archives, and directories that the owner cannot read.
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

// walk is like filepath.WalkDir, but follows a link in the place of dir itself.
func walk(dir string, visit fs.WalkDirFunc) error { return filepath.WalkDir(dir+"/", visit) }

// removeAll is like os.RemoveAll, which would wait for ever if the user had put a pipe in the place of the parent directory.
func removeAll(path string) error {
	parent, name := filepath.Split(path)
	return os.RemoveAll(parent + "./" + name) // only a directory has the entry "."
}

// isMissing reports whether a file is known not to exist. It is false if the file cannot be reached.
func isMissing(path string) bool {
	_, err := os.Lstat(path)
	return errors.Is(err, fs.ErrNotExist)
}
