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
	Dir  string // the copy is in this directory
	Host string // it becomes a part of file names
	// Create allows creating Dir if it is missing. Do not set it if a file system is mounted there,
	// because an empty directory would take the place of a mount that is missing for now.
	Create bool
}

// Store delivers to the Maildirs below one directory, which is one copy of a mailbox database.
// A message is written to tmp/ and becomes visible in new/ only when it is complete and synced, so a
// crash leaves no partial message. A Store keeps no files open between deliveries.
type Store struct {
	dir    string
	host   string
	create bool
	disk   disk
}

// New returns the Store for a copy. It does not use the disk.
func New(o Options) *Store {
	return &Store{dir: filepath.Clean(o.Dir), host: cleanHost(o.Host), create: o.Create, disk: realDisk{}}
}

// Message is a message for one mailbox.
type Message struct {
	Mailbox     mail.Address
	ID          mail.ID // queue id under which the message was accepted; zero: unknown
	Repeated    bool    // the mailbox may already have the message
	ReversePath string
	Header      []byte       // fields to add above the content, as whole lines with CRLF
	Content     io.Reader    // as received
	Final       func() error // called before the message becomes visible, and may deny it; nil: never denies
}

// Receipt describes a delivery.
type Receipt struct {
	Dir       string // the mailbox is in this directory
	Duplicate bool   // the mailbox already had the message, so nothing was added
}

// Deliver stores a message in a mailbox. When it returns, the message is in new/, and its
// content and name are synced.
//
// If m.Repeated is set, Deliver first searches the mailbox for the queue id, and adds nothing if it finds
// the message. Otherwise the scans below do nothing.
func (s *Store) Deliver(m Message) (Receipt, error) {
	if err := s.checkDir(); err != nil {
		return Receipt{}, err
	}
	dir, err := s.findFolder(m.Mailbox)
	if err != nil {
		return Receipt{}, err
	}

	r := Receipt{Dir: dir}
	earlier := newSearch(m)
	// The first scan may read many files. It precedes the lock, so that other mail does not wait.
	if earlier.scan(dir) {
		return s.confirmDuplicate(r)
	}

	header := "Return-Path: <" + m.ReversePath + ">\r\nDelivered-To: " + m.Mailbox.String() + "\r\n" + string(m.Header)
	tmp, size, err := s.writeTmp(dir, io.MultiReader(strings.NewReader(header), m.Content))
	if err != nil {
		return r, err
	}
	defer os.Remove(tmp)

	// Another delivery may have stored the message since the first scan, so scan again under the lock.
	unlock, err := s.lock(dir) // against another delivery of the same message
	if err != nil {
		return r, err
	}
	defer unlock()
	if earlier.scan(dir) {
		return s.confirmDuplicate(r)
	}

	if m.Final != nil {
		if err := m.Final(); err != nil {
			return r, err
		}
	}
	return r, s.publish(dir, tmp, newFileName(s.host, size, m.ID))
}

// confirmDuplicate syncs the name of the message that the mailbox already has, because an earlier
// delivery may have failed to do this.
func (s *Store) confirmDuplicate(r Receipt) (Receipt, error) {
	r.Duplicate = true
	return r, s.disk.SyncDir(filepath.Join(r.Dir, "new"))
}

// writeTmp writes a new file in tmp/ of a mailbox, and syncs it. After an error, no file is left.
func (s *Store) writeTmp(dir string, content io.Reader) (path string, size int64, err error) {
	path = filepath.Join(dir, "tmp", newFileName(s.host, 0, mail.ID{}))
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return "", 0, err
	}
	size, err = io.CopyBuffer(struct{ io.Writer }{f}, struct{ io.Reader }{content}, make([]byte, 64<<10))
	if err == nil {
		err = s.disk.SyncFile(f)
	}
	if err = errors.Join(err, f.Close()); err != nil {
		os.Remove(path)
	}
	return path, size, err
}

// publish moves a file to new/ and syncs its name.
func (s *Store) publish(dir, tmp, name string) error {
	to := filepath.Join(dir, "new", name)
	if err := os.Link(tmp, to); err != nil {
		// Some file systems have no links. The name is unique, so Rename replaces no file.
		if err := os.Rename(tmp, to); err != nil {
			return err
		}
	}
	return s.disk.SyncDir(filepath.Join(dir, "new"))
}

// checkDir returns an error if the directory of the copy does not exist, after creating it if
// that is allowed.
func (s *Store) checkDir() error {
	fi, err := os.Stat(s.dir)
	if errors.Is(err, os.ErrNotExist) && s.create {
		if err := os.MkdirAll(s.dir, 0o700); err != nil {
			return &copyError{error: err}
		}
		return s.disk.SyncDir(filepath.Dir(s.dir))
	}
	if err == nil && !fi.IsDir() {
		err = fmt.Errorf("%s: %w", s.dir, syscall.ENOTDIR)
	}
	if err != nil {
		return &copyError{error: err}
	}
	return nil
}
