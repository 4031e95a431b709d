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

// This file finds out whether a mailbox already has a message, so that a repeated delivery adds no
// duplicate. It looks at the files themselves, because a separate record could differ from the mailbox
// after a restore. The queue id is in the name of a file, and in a header field, the stamp.

// clockSlop is the time by which the clock of the mailbox server may be behind.
const clockSlop = time.Hour

// search looks for a message in a mailbox. It reads each file at most once, so that further scans
// are fast.
type search struct {
	id    mail.ID         // the search is for this message; with zero it finds nothing
	other map[string]bool // names, without flags, of files that were read and are other messages
}

// newSearch returns a search for an earlier delivery of a message. It finds nothing if there can be
// none.
func newSearch(m Message) *search {
	s := &search{other: map[string]bool{}}
	if m.Repeated {
		s.id = m.ID
	}
	return s
}

// scan reports whether any folder of a mailbox contains the message. It ignores folders that it
// cannot read, because a message that arrives twice is better than a missing one. It can miss a
// file that a mail reader renames at the same time, so call it twice.
func (s *search) scan(mailbox string) bool {
	return !s.id.IsZero() && findFile(mailbox, s.isMessage)
}

// ListMessages returns a folder of each message in a mailbox of the copy in dir, by queue id. It includes all
// messages that were accepted at since or later, except those in folders that it cannot read. A mailbox that does not
// exist is empty, but dir must exist.
func ListMessages(dir, mailbox string, since mail.Time) (map[mail.ID]string, error) {
	a, err := mail.ParseAddress(mailbox)
	if err == nil {
		_, err = os.ReadDir(dir)
	}
	if err != nil {
		return nil, fmt.Errorf("list messages in %s: %w", mailbox, err)
	}

	folders := map[mail.ID]string{}
	findFile(filepath.Join(dir, folderName(a)), func(dir, name string) bool {
		id, ok := idInName(name)
		if !ok {
			id, _ = readFileID(filepath.Join(dir, name), since.Std().Add(-clockSlop)) // zero if it cannot be read
		}
		if known, ok := folders[id]; !ok || mail.IsExpungedFolder(known) {
			folders[id] = filepath.Base(filepath.Dir(dir))
		}
		return false
	})
	return folders, nil
}

// findFile calls match with the files in all folders of a mailbox, until it returns true.
func findFile(mailbox string, match func(dir, name string) bool) (found bool) {
	mailbox, err := filepath.EvalSymlinks(mailbox) // WalkDir does not follow a link
	if err != nil {
		return false
	}
	_ = filepath.WalkDir(mailbox, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.IsDir() {
			return nil
		}
		if path != mailbox && slices.Contains([]string{"tmp", "new", "cur"}, d.Name()) {
			return fs.SkipDir
		}
		// Mail readers move messages from new to cur, so new comes first.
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

// isMessage reports whether a file is the message. The queue id is in its name, unless a mail
// reader or a synchronization has given it a new one. Then the file must be read, but only if its
// name and its modification time are not older than the message.
func (s *search) isMessage(dir, name string) bool {
	if known, ok := idInName(name); ok {
		return known == s.id
	}
	oldest := s.id.Time().Std().Add(-clockSlop)
	seconds, _, _ := strings.Cut(name, ".")
	named, err := strconv.ParseInt(seconds, 10, 64)
	if err != nil || time.Unix(named, 0).Before(oldest) {
		return false
	}
	unique, _, _ := strings.Cut(name, ":")
	if s.other[unique] {
		return false
	}
	id, err := readFileID(filepath.Join(dir, name), oldest)
	s.other[unique] = err == nil && id != s.id
	return err == nil && id == s.id
}

// readFileID returns the queue id in a file, or zero if the file is older than the given time.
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
