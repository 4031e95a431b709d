package config

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"mailraft/deliver/remote"
)

// Helm rolls back the configuration but not the Secrets, which can pair one
// provider's address with another's password. A "host" key in the Secret
// prevents that, because it changes together with the password.

// loadForHost is like load, but fails if a secret's host file doesn't list the
// server at addr.
//
// Kubernetes writes each version of a Secret to a new directory, switches a
// symbolic link to it, and then deletes the old one. So if the links lead to the
// same place before and after, everything was read from one complete version.
func (c Credential) loadForHost(addr string) (login remote.Credential, err error) {
	const maxAttempts = 3 // a change shouldn't defer any mail
	secret := cmp.Or(c.PasswordFile, c.TokenFile, c.ClientSecretFile)
	for range maxAttempts {
		secretDir, keyDir := realDir(secret), realDir(c.TLSKey)
		login, err = c.load()
		err = cmp.Or(err, checkHostFile(secret, secretDir, addr), checkHostFile(c.TLSKey, keyDir, addr))
		if realDir(secret) != secretDir || realDir(c.TLSKey) != keyDir {
			err = errFilesChanged
		}
		if err == nil {
			return login, nil
		}
	}
	return remote.Credential{}, err
}

var errFilesChanged = errors.New("its files changed while they were being read")

// realDir returns the directory that file's symbolic links lead to, or "" if the
// file is missing.
func realDir(file string) string {
	target, err := filepath.EvalSymlinks(file)
	if err != nil {
		return ""
	}
	return filepath.Dir(target)
}

// checkHostFile returns an error if dir, which is realDir(secret), has a host file
// that doesn't list addr. The error can end up in a bounce, so it doesn't quote
// the file, which may contain a password by mistake.
func checkHostFile(secret, dir, addr string) error {
	if secret == "" {
		return nil
	}
	if dir == "" {
		return errFilesChanged
	}

	hosts, err := os.ReadFile(filepath.Join(dir, "host"))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil && !listsServer(strings.Fields(string(hosts)), addr) {
		return fmt.Errorf("%s is for another server, according to the host file next to it; replace both, or correct the route", secret)
	}
	return err
}
