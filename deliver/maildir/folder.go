package maildir

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// ownerFile is in the folder of each mailbox and contains its address. If it exists, the folder
// is complete and synced.
const ownerFile = ".mailraft-mailbox"

// UnassignedError means that the mail for a mailbox waits, because a Maildir exists that may
// belong to this mailbox, or to another one with the same local part.
type UnassignedError struct {
	Dir     string // of the copy
	Folder  string // name of the Maildir in Dir
	Mailbox string
}

func (e *UnassignedError) Error() string {
	return fmt.Sprintf("the Maildir %s may belong to %s or to another address", filepath.Join(e.Dir, e.Folder), e.Mailbox)
}

// findFolder returns the folder of a mailbox, and creates it if necessary.
func (s *Store) findFolder(a mail.Address) (string, error) {
	dir := filepath.Join(s.dir, folderName(a))
	id := mailboxID(a)
	owner, err := readOwner(dir)
	if errors.Is(err, fs.ErrNotExist) || err == nil && s.hasOldFolder(a) {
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

// hasOldFolder reports whether a mailbox has a second folder with an old name. An older version of
// mailraft creates it if it delivers to the same directory during an upgrade.
func (s *Store) hasOldFolder(a mail.Address) bool {
	old := filepath.Join(s.dir, oldNames(a)[0])
	owner, err := readOwner(old)
	return err == nil && owner == mailboxID(a) && !isSameFile(old, filepath.Join(s.dir, folderName(a)))
}

func (s *Store) createFolder(dir string, a mail.Address) error {
	unlock, err := s.lock(s.dir)
	if err != nil {
		return err
	}
	defer unlock()
	domain := filepath.Dir(dir)
	if err := makeDirs(domain); err != nil {
		return err
	}
	if err := s.moveOldFolders(dir, a); err != nil {
		return err
	}
	if _, err := readOwner(dir); !errors.Is(err, fs.ErrNotExist) {
		return err // it was moved, or another process has created it
	}
	return s.claimFolder(dir, a)
}

// claimFolder completes the folder of a mailbox and writes its owner. The directory of its domain
// exists.
func (s *Store) claimFolder(dir string, a mail.Address) error {
	if err := makeDirs(dir, filepath.Join(dir, "tmp"), filepath.Join(dir, "new"), filepath.Join(dir, "cur")); err != nil {
		return err
	}
	if err := errors.Join(s.disk.SyncDir(dir), s.disk.SyncDir(filepath.Dir(dir)), s.disk.SyncDir(s.dir)); err != nil {
		return err
	}
	tmp := filepath.Join(dir, "tmp", newFileName(s.host, 0, mail.ID{}))
	if err := s.writeOwner(tmp, a); err != nil {
		return err
	}
	if err := os.Rename(tmp, filepath.Join(dir, ownerFile)); err != nil {
		return err
	}
	return s.disk.SyncDir(dir)
}

func (s *Store) writeOwner(path string, a mail.Address) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	if _, err = f.WriteString(mailboxID(a) + "\n"); err == nil {
		err = s.disk.SyncFile(f)
	}
	if err = errors.Join(err, f.Close()); err != nil {
		os.Remove(path)
	}
	return err
}

func makeDirs(dirs ...string) error {
	for _, d := range dirs {
		if err := os.Mkdir(d, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	return nil
}

// moveOldFolders moves the mail of a mailbox from folders with old names to dir. It returns an
// UnassignedError if one of them may belong to the mailbox, but has no owner. If dir is a Maildir
// already, its name says who owns it, and others without an owner do not matter.
func (s *Store) moveOldFolders(dir string, a mail.Address) error {
	for i, name := range oldNames(a) {
		old := filepath.Join(s.dir, name)
		if !isMaildir(old) || isSameFile(old, dir) {
			continue
		}
		owner, err := readOwner(old)
		switch {
		case errors.Is(err, fs.ErrNotExist) && i > 0:
			owner = mailboxID(a) // the name is the complete address
		case errors.Is(err, fs.ErrNotExist) && isMaildir(dir):
			continue
		case errors.Is(err, fs.ErrNotExist):
			return &UnassignedError{Dir: s.dir, Folder: name, Mailbox: mailboxID(a)}
		case err != nil:
			return err
		}
		if owner != mailboxID(a) {
			continue
		}
		if err := s.moveMailbox(old, dir); err != nil {
			return err
		}
	}
	return nil
}

// moveMailbox moves a Maildir to the folder of its mailbox. It refuses to do so if the Maildir also
// contains the mailboxes of a domain, because its old name is that of the domain.
func (s *Store) moveMailbox(from, to string) error {
	list, err := os.ReadDir(from)
	if err != nil {
		return err
	}
	for _, e := range list {
		if _, err := readOwner(filepath.Join(from, e.Name())); err == nil {
			return fmt.Errorf("%s also contains the mailboxes of a domain; move its directories tmp, new and cur to %s", from, to)
		}
	}
	if err := checkLinks(from); err != nil {
		return err
	}
	return s.moveFolder(from, to)
}

// checkLinks returns an error if a Maildir is or contains a symbolic link that would be wrong after
// a move, because it is relative and leads out of the Maildir. Directories that it cannot read do not
// prevent the move.
func checkLinks(maildir string) error {
	return filepath.WalkDir(maildir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.Type()&fs.ModeSymlink == 0 {
			return nil
		}
		target, err := os.Readlink(path)
		if err != nil || filepath.IsAbs(target) || strings.HasPrefix(filepath.Join(filepath.Dir(path), target), maildir+"/") {
			return err
		}
		return fmt.Errorf("%s cannot be moved, because %s is a relative symbolic link to %s; replace it with an absolute one", maildir, path, target)
	})
}

// moveFolder moves a directory. If there is one with the new name, it moves the files. The owner
// is among the last of them, so that an interrupted move continues later.
func (s *Store) moveFolder(from, to string) error {
	err := os.Rename(from, to)
	if errors.Is(err, fs.ErrExist) {
		var list []fs.DirEntry
		list, err = os.ReadDir(from)
		for _, e := range slices.Backward(list) {
			if err == nil {
				err = s.moveFolder(filepath.Join(from, e.Name()), filepath.Join(to, e.Name()))
			}
		}
		if err == nil {
			err = errors.Join(s.disk.SyncDir(to), os.Remove(from))
		}
	}
	if err != nil {
		return err
	}
	return errors.Join(s.disk.SyncDir(filepath.Dir(to)), s.disk.SyncDir(filepath.Dir(from)))
}

// Assign gives a Maildir without an owner to a mailbox. folder is its name in the directory of the
// copy.
func (s *Store) Assign(folder string, a mail.Address) error {
	unlock, err := s.lock(s.dir)
	if err != nil {
		return err
	}
	defer unlock()
	from, to := filepath.Join(s.dir, folder), filepath.Join(s.dir, folderName(a))
	if filepath.Base(folder) != folder || !isMaildir(from) {
		return fmt.Errorf("%s has no Maildir %q", s.dir, folder)
	}
	if owner, err := readOwner(from); err == nil {
		return fmt.Errorf("%s belongs to %s already", from, owner)
	}
	if err := makeDirs(filepath.Dir(to)); err != nil {
		return err
	}
	if err := s.moveMailbox(from, to); err != nil {
		return err
	}
	return s.claimFolder(to, a)
}

// Unassigned returns the names of the Maildirs in the directory of the copy that have no owner.
func (s *Store) Unassigned() (names []string, err error) {
	list, err := os.ReadDir(s.dir)
	for _, e := range list {
		dir := filepath.Join(s.dir, e.Name())
		if _, err := readOwner(dir); errors.Is(err, fs.ErrNotExist) && isMaildir(dir) {
			names = append(names, e.Name())
		}
	}
	return names, err
}

func isMaildir(dir string) bool {
	fi, err := os.Stat(filepath.Join(dir, "cur"))
	return err == nil && fi.IsDir()
}

func isSameFile(a, b string) bool {
	fa, err1 := os.Stat(a)
	fb, err2 := os.Stat(b)
	return err1 == nil && err2 == nil && os.SameFile(fa, fb)
}
