package maildir

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"mailraft/internal/mail"
)

// This file searches a mailbox for a message, so that repeating a delivery
// doesn't create a duplicate. We look for the queue ID in each filename, and
// fall back to the stamp. There's no separate index, because it could disagree
// with the mailbox after a restore.

// maxClockSkew is how far behind the mailbox server's clock may be.
const maxClockSkew = time.Hour

// search looks for one message in a mailbox. It remembers which files it has
// ruled out, so repeated scans are cheap.
type search struct {
	id       mail.ID         // message to look for; zero matches nothing
	ruledOut map[string]bool // names (without flags) of files known to be other messages
}

// newSearch returns a search for an earlier delivery of m. It finds nothing
// unless m.SkipDuplicate is set.
func newSearch(m Message) *search {
	s := &search{ruledOut: map[string]bool{}}
	if m.SkipDuplicate {
		s.id = m.ID
	}
	return s
}

// scan reports whether the message is in any of the mailbox's folders.
// Unreadable folders are skipped, since a duplicate is better than lost mail. A
// scan can miss a file that a mail client is renaming, so callers should scan
// twice.
func (s *search) scan(maildir string) bool {
	return !s.id.IsZero() && findFile(maildir, s.isMessage)
}

// ListMessages maps the queue ID of each message for the given address to a
// folder that contains it. dir is the root of the database copy and must exist,
// but a missing mailbox is treated as empty. The result covers at least the
// messages accepted at or after since, except for those in unreadable folders.
// It may also contain the zero ID, for files that weren't identified.
//
// A folder is named after its directory, so the inbox has the name of the
// Maildir itself, such as "alice".
func ListMessages(dir, address string, since mail.Time) (map[mail.ID]string, error) {
	a, err := mail.ParseAddress(address)
	if err == nil {
		_, err = os.ReadDir(dir)
	}
	if err != nil {
		return nil, fmt.Errorf("list messages in %s: %w", address, err)
	}

	folders := map[mail.ID]string{}
	findFile(filepath.Join(dir, mailboxPath(a)), func(dir, name string) bool {
		id, ok := idInName(name)
		if !ok {
			id, _ = readFileID(filepath.Join(dir, name), since.Std().Add(-maxClockSkew)) // zero if old, unstamped or unreadable
		}
		// Prefer any other folder over the one that holds deleted mail. Here,
		// dir is the folder's new or cur subdirectory.
		if known, ok := folders[id]; !ok || mail.IsExpungedFolder(known) {
			folders[id] = filepath.Base(filepath.Dir(dir))
		}
		return false
	})
	return folders, nil
}

// findFile reports whether match returns true for any message file in the
// mailbox's folders. It stops at the first match.
func findFile(maildir string, match func(dir, name string) bool) (found bool) {
	maildir, err := filepath.EvalSymlinks(maildir) // WalkDir doesn't follow symlinks
	if err != nil {
		return false
	}
	_ = filepath.WalkDir(maildir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.IsDir() {
			return nil
		}
		if path != maildir && slices.Contains([]string{"tmp", "new", "cur"}, d.Name()) {
			return fs.SkipDir
		}
		// Check new before cur, since mail clients move messages in that direction.
		found = findInDir(filepath.Join(path, "new"), match) || findInDir(filepath.Join(path, "cur"), match)
		if found {
			return fs.SkipAll
		}
		return nil
	})
	return found
}

func findInDir(dir string, match func(dir, name string) bool) bool {
	d, err := os.Open(dir)
	if err != nil {
		return false
	}
	defer d.Close()
	names, _ := d.Readdirnames(-1)
	return slices.ContainsFunc(names, func(name string) bool { return match(dir, name) })
}

// isMessage reports whether the named file is the message we're looking for.
// The filename normally contains the queue ID, but a mail client or replication
// may have renamed it. In that case we read the stamp, unless the timestamp in
// the name or the mtime shows that the file predates the message.
func (s *search) isMessage(dir, name string) bool {
	if known, ok := idInName(name); ok {
		return known == s.id
	}
	oldest := s.id.Time().Std().Add(-maxClockSkew)
	// Maildir filenames look like "1700000000.M1P2.host:2,S". They start with
	// the Unix time of delivery, and end with flags that mail clients change.
	seconds, _, _ := strings.Cut(name, ".")
	timestamp, err := strconv.ParseInt(seconds, 10, 64)
	if err != nil || time.Unix(timestamp, 0).Before(oldest) {
		return false
	}
	unique, _, _ := strings.Cut(name, ":")
	if s.ruledOut[unique] {
		return false
	}
	id, err := readFileID(filepath.Join(dir, name), oldest)
	s.ruledOut[unique] = err == nil && id != s.id
	return err == nil && id == s.id
}

// readFileID returns the queue ID from a file's stamp. It returns zero if
// there's no stamp or the file was last modified before oldest.
func readFileID(path string, oldest time.Time) (mail.ID, error) {
	fi, err := os.Stat(path)
	if err != nil || fi.ModTime().Before(oldest) {
		return mail.ID{}, err
	}
	f, err := os.Open(path)
	if err != nil {
		return mail.ID{}, err
	}
	defer f.Close()
	stamp, _ := mail.ReadStamp(f)
	return stamp.ID, nil
}
