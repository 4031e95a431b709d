package users

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
)

// mountSecret writes passwords to dir the way the kubelet does, except that it
// leaves the symlinks of removed users dangling.
func mountSecret(t *testing.T, dir string, passwords map[string]string) {
	t.Helper()
	version, err := os.MkdirTemp(dir, "..version")
	for name, password := range passwords {
		err = errors.Join(err, os.WriteFile(filepath.Join(version, name), []byte(password), 0o440))
	}
	err = errors.Join(err, os.Symlink(filepath.Base(version), dir+"/..data_tmp"), os.Rename(dir+"/..data_tmp", dir+"/..data"))
	for name := range passwords {
		if linkErr := os.Symlink("..data/"+name, filepath.Join(dir, name)); !errors.Is(linkErr, os.ErrExist) {
			err = errors.Join(err, linkErr)
		}
	}
	if err != nil {
		t.Fatal(err)
	}
}

func TestDirFollowsSecret(t *testing.T) {
	dir := t.TempDir()
	mountSecret(t, dir, map[string]string{"anna": "one", "bob": "two words\r\n\n", "carl": "three", "anna~": "old", "anna.bak": "old"})
	f := NewDir(dir, hclog.NewNullLogger())
	expectLogin(t, f, "anna", "two words", ErrDenied)
	expectLogin(t, f, "anna", "", ErrDenied)
	expectLogin(t, f, "anna~", "old", ErrDenied)
	expectLogin(t, f, "anna.bak", "old", ErrDenied)
	expectLogin(t, f, "nobody", "one", ErrDenied)

	sessions := map[string]User{}
	for name, password := range map[string]string{"anna": "one", "bob": "two words", "carl": "three"} {
		user, err := f.Authenticate(t.Context(), Login{Name: name, Password: password})
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		sessions[name] = user
	}

	mountSecret(t, dir, map[string]string{"anna": "new", "bob": "two words", "dora": "four"})
	expectLogin(t, f, "anna", "one", ErrDenied)
	expectLogin(t, f, "anna", "new", nil)
	expectLogin(t, f, "carl", "three", ErrDenied)
	expectLogin(t, f, "dora", "four", nil)
	for name, want := range map[string]error{"anna": ErrDenied, "bob": nil, "carl": ErrDenied} {
		if err := sessions[name].Recheck(t.Context()); !errors.Is(err, want) {
			t.Errorf("open session of %s: got %v, want %v", name, err, want)
		}
	}
}

func TestDirNoticesEditedFile(t *testing.T) {
	dir := t.TempDir()
	var log bytes.Buffer
	f := NewDir(dir, hclog.New(&hclog.LoggerOptions{Output: &log}))
	for _, password := range []string{"one", "longer"} {
		if err := errors.Join(os.WriteFile(dir+"/anna", []byte(password), 0o600), os.Chmod(dir+"/anna", 0o644)); err != nil {
			t.Fatal(err)
		}
		expectLogin(t, f, "anna", password, nil)
	}
	if !strings.Contains(log.String(), "world-accessible: file="+dir+"/anna") {
		t.Errorf("no warning in the log:\n%s", &log)
	}
}

func TestInvalidFileOnlyAffectsItsUser(t *testing.T) {
	for name, password := range map[string]string{
		"bob":    "\nsecret",
		"b b":    "secret",
		"carl":   strings.Repeat("secret", maxPassword),
		"ca.crt": "-----BEGIN CERTIFICATE-----\nsecret\n-----END CERTIFICATE-----\n",
	} {
		dir := t.TempDir()
		mountSecret(t, dir, map[string]string{"anna": "one"})
		f := NewDir(dir, hclog.NewNullLogger())
		expectLogin(t, f, "anna", "one", nil)

		mountSecret(t, dir, map[string]string{"anna": "new", name: password})
		skipped := f.Skipped()[name]
		if err := f.Check(); err != nil || !strings.Contains(skipped, name) || strings.Contains(skipped, "secret") {
			t.Errorf("%s: got error %v, skipped %q", name, err, skipped)
		}
		firstLine, _, _ := strings.Cut(password, "\n")
		expectLogin(t, f, "anna", "new", nil)
		expectLogin(t, f, name, firstLine, ErrDenied)
	}
}
