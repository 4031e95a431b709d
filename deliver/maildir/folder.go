package maildir

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"mailraft/internal/mail"
)

// This file locates and creates mailbox directories. Every address has its own
// path. As an extra guard against delivering to someone else's mailbox, each
// directory contains an owner file recording its address. That file is written
// last, so if a crash leaves a directory half-created, the next delivery
// finishes the job.

// ownerFile holds the mailbox's address. Its presence means that the directory
// has been fully created and synced.
const ownerFile = ".mailraft-mailbox"

// ensureMailbox returns the mailbox directory for a, creating it if necessary.
// It fails if the directory belongs to another address.
func (s *Store) ensureMailbox(a mail.Address) (string, error) {
	dir := filepath.Join(s.dir, mailboxPath(a))
	id := canonicalAddress(a)
	owner, err := readOwner(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return dir, s.createMailbox(dir, a)
	}
	if err != nil {
		return dir, err
	}
	if owner != id {
		return dir, fmt.Errorf("the folder %s belongs to %s, not to %s", dir, owner, id)
	}

	// Backup and cleanup tools may drop empty directories.
	for _, name := range []string{"tmp", "new", "cur"} {
		if _, err := os.Stat(filepath.Join(dir, name)); errors.Is(err, fs.ErrNotExist) {
			if err := s.recreateSubdir(dir, name); err != nil {
				return dir, err
			}
		}
	}
	return dir, nil
}

// recreateSubdir creates and syncs the named subdirectory of the mailbox dir.
// It locks the mailbox, so that no other delivery publishes a message before
// the sync.
func (s *Store) recreateSubdir(dir, name string) error {
	unlock, err := s.lock(dir)
	if err != nil {
		return err
	}
	defer unlock()

	subdir := filepath.Join(dir, name)
	if err := makeDirs(subdir); err != nil {
		return err
	}
	if err := s.disk.SyncDir(dir); err != nil {
		os.Remove(subdir) // or the next delivery would assume that it's synced
		return err
	}
	return nil
}

// readOwner returns the address that owns dir. The error matches fs.ErrNotExist
// if there's no owner file.
func readOwner(dir string) (string, error) {
	b, err := os.ReadFile(filepath.Join(dir, ownerFile))
	return string(bytes.TrimSuffix(b, []byte("\n"))), err
}

// createMailbox creates a Maildir at dir, or completes an existing one, and
// records a as its owner. It locks the whole store against other mailbox
// creations.
func (s *Store) createMailbox(dir string, a mail.Address) error {
	unlock, err := s.lock(s.dir)
	if err != nil {
		return err
	}
	defer unlock()
	if _, err := readOwner(dir); !errors.Is(err, fs.ErrNotExist) {
		return err // nil if another delivery to this path got here first
	}

	domain := filepath.Dir(dir)
	err = makeDirs(domain, dir, filepath.Join(dir, "tmp"), filepath.Join(dir, "new"), filepath.Join(dir, "cur"))
	if err != nil {
		return err
	}
	if err := errors.Join(s.disk.SyncDir(dir), s.disk.SyncDir(domain), s.disk.SyncDir(s.dir)); err != nil {
		return err
	}

	// The owner file marks the directory as complete, so it must come last.
	tmp, _, err := s.writeTmp(dir, strings.NewReader(canonicalAddress(a)+"\n"))
	if err != nil {
		return err
	}
	if err := os.Rename(tmp, filepath.Join(dir, ownerFile)); err != nil {
		return err
	}
	return s.disk.SyncDir(dir)
}

func makeDirs(dirs ...string) error {
	for _, d := range dirs {
		if err := os.Mkdir(d, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	return nil
}
