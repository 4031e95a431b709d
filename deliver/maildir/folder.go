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

// This file finds and creates the directory of a mailbox. A file in the directory names the address
// that owns it, so that mail never goes to another person's directory. That file is written last, so
// the next delivery completes a directory that a crash has left unfinished.

// ownerFile is in the folder of each mailbox and contains its address. If it exists, the folder
// is complete and synced.
const ownerFile = ".mailraft-mailbox"

// findFolder returns the folder of a mailbox, and creates it if necessary.
func (s *Store) findFolder(a mail.Address) (string, error) {
	dir := filepath.Join(s.dir, folderName(a))
	id := mailboxID(a)
	owner, err := readOwner(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return dir, s.createFolder(dir, a)
	}
	if err == nil && owner != id {
		err = fmt.Errorf("the folder %s belongs to %s, not to %s", dir, owner, id)
	}
	return dir, err
}

// readOwner returns the address to which a folder belongs, or fs.ErrNotExist if it has no owner.
func readOwner(dir string) (string, error) {
	b, err := os.ReadFile(filepath.Join(dir, ownerFile))
	return string(bytes.TrimSuffix(b, []byte("\n"))), err
}

// createFolder creates the folder of a mailbox, or completes an existing Maildir, and writes its owner.
func (s *Store) createFolder(dir string, a mail.Address) error {
	unlock, err := s.lock(s.dir)
	if err != nil {
		return err
	}
	defer unlock()
	if _, err := readOwner(dir); !errors.Is(err, fs.ErrNotExist) {
		return err // another delivery has created the folder
	}

	domain := filepath.Dir(dir)
	err = makeDirs(domain, dir, filepath.Join(dir, "tmp"), filepath.Join(dir, "new"), filepath.Join(dir, "cur"))
	if err != nil {
		return err
	}
	if err := errors.Join(s.disk.SyncDir(dir), s.disk.SyncDir(domain), s.disk.SyncDir(s.dir)); err != nil {
		return err
	}

	// Write the owner last, because its file shows that the folder is complete.
	tmp, _, err := s.writeTmp(dir, strings.NewReader(mailboxID(a)+"\n"))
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
