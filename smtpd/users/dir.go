package users

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/hashicorp/go-hclog"
)

// This file reads users from a directory with one password file per user, which
// is how Kubernetes mounts a Secret. There, each file is a symlink into the
// hidden directory "..data", which is swapped when the Secret changes.

// NewDir is like [NewFile], but path is a directory. Each file in it is named
// after a user, and contains only the password. Hidden files,
// backups such as NAME~ and subdirectories are ignored.
func NewDir(path string, log hclog.Logger) *File {
	f := NewFile(path, log)
	f.isDir = true
	return f
}

// backupName matches the copies that editors, administrators and package managers
// leave behind. They'd keep an old password working under a new name.
var backupName = regexp.MustCompile(`(~|#|\.(bak|old|orig|save|dpkg-\w+|rpmnew|rpmsave))$`)

// listPasswordFiles returns the paths of the password files in dir.
func listPasswordFiles(dir string) (paths []string, err error) {
	list, err := os.ReadDir(dir)
	for _, e := range list {
		path := filepath.Join(dir, e.Name())
		if !strings.HasPrefix(e.Name(), ".") && !backupName.MatchString(e.Name()) && !isDirectory(path) {
			paths = append(paths, path)
		}
	}
	return paths, err
}

// isDirectory reports whether path is a directory or a symlink to one.
func isDirectory(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

// readPasswordFile is like os.ReadFile, but refuses anything that could block
// or exhaust our memory, such as a named pipe.
func readPasswordFile(path string) ([]byte, error) {
	const maxSize = 1 << 20
	if info, err := os.Stat(path); err == nil && (!info.Mode().IsRegular() || info.Size() > maxSize) {
		return nil, fmt.Errorf("%s is not a regular file of at most 1 MiB", path)
	}
	return os.ReadFile(path)
}

// parsePassword returns the password in a file. It has to be the only line, or a stray
// certificate would be a user with a well-known password.
func parsePassword(text []byte) (password string, isValid bool) {
	line, rest, _ := strings.Cut(string(text), "\n")
	password = strings.TrimSuffix(line, "\r")
	return password, password != "" && len(password) <= maxPassword && strings.TrimSpace(rest) == ""
}

// hasSamePassword reports whether the file in dir that e came from still has its password.
func hasSamePassword(dir string, e entry) bool {
	text, err := readPasswordFile(filepath.Join(dir, e.user.Name))
	password, isValid := parsePassword(text)
	return err == nil && isValid && e.hash.Matches(password)
}

// skippedFiles holds the entries of a directory that didn't yield a user.
type skippedFiles struct {
	reasons    map[string]string // by name
	unreadable []string          // paths
}

// hasRecovered reports whether an unreadable file can now be read. After an I/O
// error, that can happen without any change to the file.
func (s skippedFiles) hasRecovered() bool {
	return slices.ContainsFunc(s.unreadable, func(path string) bool {
		_, err := readPasswordFile(path)
		return err == nil
	})
}

// readDir returns the users in dir, and describes the files that it skipped.
// Neither that nor the error ever quotes a password.
func readDir(dir string) (entries []entry, skipped skippedFiles, err error) {
	paths, err := listPasswordFiles(dir)
	if err != nil {
		return nil, skipped, fmt.Errorf("read users: %w", err)
	}

	skipped.reasons = map[string]string{}
	for _, path := range paths {
		text, err := readPasswordFile(path)
		name := filepath.Base(path)
		password, isValid := parsePassword(text)
		switch {
		case errors.Is(err, syscall.EMFILE), errors.Is(err, syscall.ENFILE): // says nothing about this file
			return nil, skipped, fmt.Errorf("read users: %w", err)
		case !isValidName(name):
			skipped.reasons[name] = fmt.Sprintf("%q is not a valid username; rename the file", name)
		case err != nil:
			skipped.reasons[name] = fmt.Sprintf("%s cannot log in: %v; make it a file that mailraft can read, or remove it", name, err)
			skipped.unreadable = append(skipped.unreadable, path)
		case !isValid:
			const text = "%s cannot log in, because its file must be a single line with a password of 1 to %d bytes"
			skipped.reasons[name] = fmt.Sprintf(text, name, maxPassword)
		default:
			entries = append(entries, entry{user: User{Name: name}, hash: cheapHash(password)})
		}
	}
	return entries, skipped, nil
}

// Skipped describes the invalid and unreadable files in a directory of
// passwords, by name. They don't affect the other users. The caller must not
// modify the map.
func (f *File) Skipped() map[string]string {
	f.currentEntries()
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.skipped.reasons
}

// cheapHash returns a hash for comparing passwords in constant time. Cost and a
// random salt would protect nothing, since the password is on disk. A new salt
// would also log every user out at each reload; see User.Recheck.
func cheapHash(password string) Hash {
	h := Hash{memory: 8, passes: 1, threads: 1, salt: make([]byte, saltSize), key: make([]byte, keySize)}
	h.key = h.compute(password)
	return h
}
