package maildir

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"mailraft/internal/mail"
)

// Options configure a Store.
type Options struct {
	Dir  string // root directory of the database copy
	Host string // hostname to use in filenames
	// Create allows Dir to be created if it doesn't exist. Don't set it for a
	// mounted file system, or mail would go to an empty directory whenever the
	// mount is missing.
	Create bool
}

// A Store delivers to the Maildirs under one directory, which together form one
// copy of a mailbox database. Messages are written to tmp/ and synced before
// they appear in new/, so a crash never exposes a partial message.
//
// A Store is safe for concurrent use and keeps no files open between
// deliveries.
type Store struct {
	dir    string
	host   string
	create bool
	disk   disk
}

// New returns a Store for o.Dir. It doesn't access the disk.
func New(o Options) *Store {
	return &Store{dir: filepath.Clean(o.Dir), host: cleanHost(o.Host), create: o.Create, disk: realDisk{}}
}

// Message is a message to be delivered to one mailbox.
type Message struct {
	Mailbox       mail.Address
	ID            mail.ID // queue ID it was originally accepted under, or zero if unknown
	SkipDuplicate bool    // check whether the mailbox already has the message
	ReversePath   string
	Header        []byte       // header fields to prepend, as complete CRLF-terminated lines
	Content       io.Reader    // the message as received
	BeforePublish func() error // if non-nil, called just before the message appears in new/; an error aborts the delivery
}

// Receipt describes the outcome of Store.Deliver.
type Receipt struct {
	Dir       string // the mailbox's directory
	Duplicate bool   // the mailbox already had the message, so nothing was stored
}

// Deliver stores m in its mailbox, creating the mailbox if necessary. On
// success, the message is in new/ and both the file and its directory entry
// have been synced. Use Reply to convert an error to an SMTP reply.
//
// If m.SkipDuplicate is set, Deliver first searches the mailbox for m.ID and
// stores nothing if it's already there.
func (s *Store) Deliver(m Message) (Receipt, error) {
	if err := s.checkDir(); err != nil {
		return Receipt{}, err
	}
	dir, err := s.ensureMailbox(m.Mailbox)
	if err != nil {
		return Receipt{}, err
	}

	r := Receipt{Dir: dir}
	duplicateSearch := newSearch(m)
	// The first scan may read many files, so do it before taking the lock to
	// avoid blocking other mail. Both scans are no-ops unless m.SkipDuplicate
	// is set.
	if duplicateSearch.scan(dir) {
		return s.confirmDuplicate(r)
	}

	header := "Return-Path: <" + m.ReversePath + ">\r\nDelivered-To: " + m.Mailbox.String() + "\r\n" + string(m.Header)
	tmp, size, err := s.writeTmp(dir, io.MultiReader(strings.NewReader(header), m.Content))
	if err != nil {
		return r, err
	}
	defer os.Remove(tmp)

	// Scan again under the lock, in case a concurrent delivery has stored the
	// same message since the first scan.
	unlock, err := s.lock(dir)
	if err != nil {
		return r, err
	}
	defer unlock()
	if duplicateSearch.scan(dir) {
		return s.confirmDuplicate(r)
	}

	if m.BeforePublish != nil {
		if err := m.BeforePublish(); err != nil {
			return r, err
		}
	}
	return r, s.publish(dir, tmp, newFileName(s.host, size, m.ID))
}

// confirmDuplicate marks r as a duplicate and syncs new/, in case the earlier
// delivery failed before doing so.
func (s *Store) confirmDuplicate(r Receipt) (Receipt, error) {
	r.Duplicate = true
	return r, s.disk.SyncDir(filepath.Join(r.Dir, "new"))
}

// writeTmp writes content to a new file in dir/tmp and syncs it. The file is
// removed on error.
func (s *Store) writeTmp(dir string, content io.Reader) (path string, size int64, err error) {
	path = filepath.Join(dir, "tmp", newFileName(s.host, 0 /* size */, mail.ID{} /* id */))
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return "", 0, err
	}
	// The wrappers hide ReadFrom and WriteTo, which would make CopyBuffer
	// ignore our buffer.
	size, err = io.CopyBuffer(struct{ io.Writer }{f}, struct{ io.Reader }{content}, make([]byte, 64<<10))
	if err == nil {
		err = s.disk.SyncFile(f)
	}
	if err = errors.Join(err, f.Close()); err != nil {
		os.Remove(path)
	}
	return path, size, err
}

// publish links the file tmp into new/ under name and syncs the directory.
func (s *Store) publish(dir, tmp, name string) error {
	to := filepath.Join(dir, "new", name)
	if err := os.Link(tmp, to); err != nil {
		// Some file systems don't support hard links. The name is unique, so
		// Rename won't overwrite anything.
		if err := os.Rename(tmp, to); err != nil {
			return err
		}
	}
	return s.disk.SyncDir(filepath.Join(dir, "new"))
}

// checkDir checks that the root directory exists, creating it if s.create is
// set. A storeWideError indicates a failure that affects every mailbox.
func (s *Store) checkDir() error {
	fi, err := os.Stat(s.dir)
	if errors.Is(err, os.ErrNotExist) && s.create {
		if err := os.MkdirAll(s.dir, 0o700); err != nil {
			return &storeWideError{error: err}
		}
		return s.disk.SyncDir(filepath.Dir(s.dir))
	}
	if err == nil && !fi.IsDir() {
		err = fmt.Errorf("%s: %w", s.dir, syscall.ENOTDIR)
	}
	if err != nil {
		return &storeWideError{error: err}
	}
	return nil
}
