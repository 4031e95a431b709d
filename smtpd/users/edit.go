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

// This file edits the file of SMTP users and password hashes for the command "mailraft user".
// A running server may read the file at any moment, and two commands may run at once. So each
// change takes a lock, and replaces the whole file atomically.

// Errors of the functions that edit the file.
var (
	ErrNoUser     = errors.New("no such user")
	ErrUserExists = errors.New("the user already exists")
)

// Add adds a user to the file. It creates the file if necessary, and can be repeated with the same values.
func Add(path string, u User, password string) error {
	if !isValidName(u.Name) {
		return fmt.Errorf("invalid username %q: must be 1 to %d bytes with no spaces or colons", u.Name, nameMax)
	}
	if err := errors.Join(checkSenders(u.Senders), checkPassword(password)); err != nil {
		return err
	}
	return editFile(path, true, func(lines []string) ([]string, error) {
		i := findLine(lines, u.Name)
		if i < 0 {
			return append(lines, formatLine(u, password)), nil
		}
		old, err := parseEntry(strings.TrimSpace(lines[i]))
		if err != nil || !slices.Equal(old.user.Senders, u.Senders) || !old.hash.Matches(password) {
			return nil, ErrUserExists
		}
		return lines, nil
	})
}

// checkPassword returns an error for a password that Authenticate would always deny.
func checkPassword(password string) error {
	if password == "" || len(password) > passwordMax || strings.Contains(password, "\x00") {
		return fmt.Errorf("invalid password: must be 1 to %d bytes with no NUL characters", passwordMax)
	}
	return nil
}

// SetPassword changes the password of a user.
func SetPassword(path, name, password string) error {
	if err := checkPassword(password); err != nil {
		return err
	}
	return editFile(path, false, func(lines []string) ([]string, error) {
		i := findLine(lines, name)
		if i < 0 {
			return nil, ErrNoUser
		}
		e, err := parseEntry(lines[i])
		if err != nil {
			return nil, err
		}
		lines[i] = formatLine(e.user, password)
		return lines, nil
	})
}

// Remove removes a user from the file.
func Remove(path, name string) error {
	return editFile(path, false, func(lines []string) ([]string, error) {
		i := findLine(lines, name)
		if i < 0 {
			return nil, ErrNoUser
		}
		return slices.Delete(lines, i, i+1), nil
	})
}

// List returns the users of a file, in the order of the file.
func List(path string) ([]User, error) {
	_, entries, err := readFile(path)
	var list []User
	for _, e := range entries {
		list = append(list, e.user)
	}
	return list, err
}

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

// editFile passes the lines of the file to change, and replaces the file atomically by the
// result. It keeps comments. It returns an error if the file is invalid before the change, or
// if it is missing and create is false.
func editFile(path string, create bool, change func([]string) ([]string, error)) error {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	}

	// Lock the directory, because the file itself is replaced.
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

// fileOwner returns the owner and the mode for the new file. They are those of the old file
// if there is one. If root creates the file, the group of the directory may read it, because
// the server does not run as root.
func fileOwner(path string) (uid, gid int, mode os.FileMode) {
	const asCreated = -1 // see chown(2)
	if info, err := os.Stat(path); err == nil {
		s := info.Sys().(*syscall.Stat_t)
		return int(s.Uid), int(s.Gid), info.Mode().Perm()
	}
	if info, err := os.Stat(filepath.Dir(path)); err == nil && os.Geteuid() == 0 {
		if s := info.Sys().(*syscall.Stat_t); s.Gid != 0 {
			return asCreated, int(s.Gid), 0o640
		}
	}
	return asCreated, asCreated, 0o600
}
