package users

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"mailraft/internal/files"
)

// This file edits the users file for the "mailraft user" command. A running
// server may read the file at any time, and two commands may run concurrently,
// so each edit takes a lock and replaces the file atomically.

// Errors returned by Add, SetPassword and Remove.
var (
	ErrNoUser     = errors.New("no such user")
	ErrUserExists = errors.New("the user already exists")
)

// Validate returns an error unless u can be stored in a user file.
func (u User) Validate() error {
	if !isValidName(u.Name) {
		return fmt.Errorf("invalid username %q: must be 1 to %d bytes with no spaces or colons", u.Name, maxName)
	}
	return checkSenders(u.Senders)
}

// Add adds a user to the file at path, creating the file if necessary. It
// returns ErrUserExists if the user already exists with a different password or
// senders. Repeating an identical Add succeeds.
func Add(path string, u User, password string) error {
	if err := errors.Join(u.Validate(), checkPassword(password)); err != nil {
		return err
	}
	return editFile(path, true /* create */, func(lines []string) ([]string, error) {
		i := findLine(lines, u.Name)
		if i < 0 {
			return append(lines, formatLine(u, password)), nil
		}
		// The line still ends in "\r" if the file has CRLF line endings.
		old, err := parseEntry(strings.TrimSpace(lines[i]))
		if err != nil || !slices.Equal(old.user.Senders, u.Senders) || !old.hash.Matches(password) {
			return nil, ErrUserExists
		}
		return lines, nil
	})
}

// checkPassword rejects passwords that could never be used to log in.
func checkPassword(password string) error {
	if password == "" || len(password) > maxPassword || strings.Contains(password, "\x00") {
		return fmt.Errorf("invalid password: must be 1 to %d bytes with no NUL characters", maxPassword)
	}
	return nil
}

// SetPassword changes a user's password in the file at path. It returns
// ErrNoUser if the user doesn't exist.
func SetPassword(path, name, password string) error {
	if err := checkPassword(password); err != nil {
		return err
	}
	return editFile(path, false, func(lines []string) ([]string, error) {
		i := findLine(lines, name)
		if i < 0 {
			return nil, ErrNoUser
		}
		e, err := parseEntry(strings.TrimSuffix(lines[i], "\r"))
		if err != nil {
			return nil, err
		}
		lines[i] = formatLine(e.user, password)
		return lines, nil
	})
}

// Remove deletes a user from the file at path. It returns ErrNoUser if the user
// doesn't exist.
func Remove(path, name string) error {
	return editFile(path, false, func(lines []string) ([]string, error) {
		i := findLine(lines, name)
		if i < 0 {
			return nil, ErrNoUser
		}
		return slices.Delete(lines, i, i+1), nil
	})
}

// List returns the users in the file at path, in file order.
func List(path string) ([]User, error) {
	_, entries, err := readFile(path)
	var list []User
	for _, e := range entries {
		list = append(list, e.user)
	}
	return list, err
}

// formatLine returns u's line for the users file, NAME:HASH[:SENDER,...], with
// a newly computed hash of password.
func formatLine(u User, password string) string {
	s := u.Name + ":" + NewHash(password).String()
	if len(u.Senders) > 0 {
		s += ":" + strings.Join(u.Senders, ",")
	}
	return s
}

// findLine returns the index of the user's line, or -1.
func findLine(lines []string, name string) int {
	return slices.IndexFunc(lines, func(l string) bool { return strings.HasPrefix(l, name+":") })
}

// editFile passes the file's lines, including comments, to change and
// atomically replaces the file with the result. It fails if the existing file
// is invalid, or if it's missing and create is false.
func editFile(path string, create bool, change func([]string) ([]string, error)) error {
	// If path is a symlink, replace its target rather than the link.
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	}

	// Lock the directory, since a lock on the file wouldn't survive its replacement.
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return fmt.Errorf("update users: %w", err)
	}
	defer dir.Close()
	if err := syscall.Flock(int(dir.Fd()), syscall.LOCK_EX); err != nil {
		return fmt.Errorf("update users: lock %s: %w", dir.Name(), err)
	}

	old, _, err := readFile(path)
	isNew := create && errors.Is(err, os.ErrNotExist)
	if err != nil && !isNew {
		return err
	}

	var lines []string
	for l := range strings.Lines(old) {
		lines = append(lines, strings.TrimSuffix(l, "\n"))
	}
	if lines, err = change(lines); err != nil {
		return err
	}

	var text []byte
	for _, l := range lines {
		text = append(text, l+"\n"...)
	}
	uid, gid, mode := fileOwner(path)
	if err := files.WriteOwned(path, text, uid, gid, mode); err != nil {
		return fmt.Errorf("write users: %w", err)
	}
	return nil
}

// fileOwner returns the owner and mode to write path with. An existing file
// keeps its own. A new file is private to its creator, except that if root is
// creating it, we make it readable by the directory's group, because the server
// doesn't run as root.
func fileOwner(path string) (uid, gid int, mode os.FileMode) {
	const unchanged = -1 // see chown(2)
	if info, err := os.Stat(path); err == nil {
		s := info.Sys().(*syscall.Stat_t)
		return int(s.Uid), int(s.Gid), info.Mode().Perm()
	}
	if info, err := os.Stat(filepath.Dir(path)); err == nil && os.Geteuid() == 0 {
		if s := info.Sys().(*syscall.Stat_t); s.Gid != 0 {
			return unchanged, int(s.Gid), 0o640
		}
	}
	return unchanged, unchanged, 0o600
}
