package users

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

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
		if !strings.HasPrefix(e.Name(), ".") && !backupName.MatchString(e.Name()) && !e.IsDir() {
			paths = append(paths, filepath.Join(dir, e.Name()))
		}
	}
	return paths, err
}

// readDir returns the users in dir, and describes the invalid files that it
// skipped. Neither that nor the error ever quotes a password.
func readDir(dir string) (entries []entry, skipped map[string]string, err error) {
	paths, err := listPasswordFiles(dir)
	if err != nil {
		return nil, nil, fmt.Errorf("read users: %w", err)
	}

	skipped = map[string]string{}
	for _, path := range paths {
		text, err := os.ReadFile(path)
		name := filepath.Base(path)
		line, rest, _ := strings.Cut(string(text), "\n")
		password := strings.TrimSuffix(line, "\r")
		switch {
		case errors.Is(err, fs.ErrNotExist): // Kubernetes removes a user's file before its symlink
		case err != nil:
			return nil, nil, fmt.Errorf("read users: %w", err)
		case !isValidName(name):
			skipped[name] = fmt.Sprintf("%q is not a valid username; rename the file", name)
		// A stray certificate would otherwise be a user with a well-known password.
		case password == "" || len(password) > maxPassword || strings.TrimSpace(rest) != "":
			const text = "%s cannot log in, because its file must be a single line with a password of 1 to %d bytes"
			skipped[name] = fmt.Sprintf(text, name, maxPassword)
		default:
			entries = append(entries, entry{user: User{Name: name}, hash: cheapHash(password)})
		}
	}
	return entries, skipped, nil
}

// Skipped describes the invalid files in a directory of passwords, by name.
// They don't affect the other users. The caller must not modify the map.
func (f *File) Skipped() map[string]string {
	f.currentEntries()
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.skipped
}

// cheapHash returns a hash for comparing passwords in constant time. Cost and a
// random salt would protect nothing, since the password is on disk. A new salt
// would also log every user out at each reload; see User.Recheck.
func cheapHash(password string) Hash {
	h := Hash{memory: 8, passes: 1, threads: 1, salt: make([]byte, saltSize), key: make([]byte, keySize)}
	h.key = h.compute(password)
	return h
}
