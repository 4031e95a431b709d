package users

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"

	"mailraft/internal/platform"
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

// withoutRootAccess runs f without root's right to read every file.
func withoutRootAccess(t *testing.T, f func()) {
	const nobody = 65534
	if os.Geteuid() != 0 {
		f()
	} else if err := platform.WithFileAccess(nobody, nobody, nil, func() error { f(); return nil }); err != nil {
		t.Fatal(err)
	}
}

func TestUnreadableFileOnlyAffectsItsUser(t *testing.T) {
	for name, create := range map[string]func(path string) error{
		"no permission":    func(path string) error { return os.WriteFile(path, []byte("old"), 0) },
		"dangling symlink": func(path string) error { return os.Symlink("gone", path) },
		"symlink loop":     func(path string) error { return os.Symlink(path, path) },
		"named pipe":       func(path string) error { return syscall.Mkfifo(path, 0o644) },
		"device":           func(path string) error { return os.Symlink("/dev/zero", path) },
		"huge file":        func(path string) error { return errors.Join(os.WriteFile(path, nil, 0o644), os.Truncate(path, 1<<30)) },
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			must := func(errs ...error) {
				if err := errors.Join(errs...); err != nil {
					t.Fatal(err)
				}
			}
			write := func(user, password string) {
				must(os.RemoveAll(dir+"/"+user), os.WriteFile(dir+"/"+user, []byte(password), 0o600), os.Chmod(dir+"/"+user, 0o644))
			}
			must(os.Chmod(filepath.Dir(dir), 0o755), os.Chmod(dir, 0o755))
			write("anna", "old")
			write("bob", "old")
			running := NewDir(dir, hclog.NewNullLogger())
			expectLogin(t, running, "bob", "old", nil)

			must(os.Remove(dir+"/bob"), create(dir+"/bob"))
			write("anna", "new")
			withoutRootAccess(t, func() {
				for _, f := range []*File{running, NewDir(dir, hclog.NewNullLogger())} {
					expectLogin(t, f, "anna", "old", ErrDenied)
					expectLogin(t, f, "anna", "new", nil)
					expectLogin(t, f, "bob", "old", ErrDenied)
					if err, skipped := f.Check(), f.Skipped(); err != nil || len(skipped) != 1 || !strings.Contains(skipped["bob"], dir) {
						t.Errorf("got error %v, skipped %q", err, skipped)
					}
				}
			})

			write("bob", "new")
			expectLogin(t, running, "bob", "new", nil)
			if skipped := running.Skipped(); len(skipped) > 0 {
				t.Errorf("skipped %q after the repair", skipped)
			}
		})
	}
}

// A read error can go away without any change to the file.
func TestUnreadableFileIsRetried(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can lose and regain access to a file that doesn't change")
	}

	dir := t.TempDir()
	err := errors.Join(os.Chmod(filepath.Dir(dir), 0o755), os.Chmod(dir, 0o755), os.WriteFile(dir+"/bob", []byte("one"), 0))
	if err != nil {
		t.Fatal(err)
	}

	f := NewDir(dir, hclog.NewNullLogger())
	withoutRootAccess(t, func() { expectLogin(t, f, "bob", "one", ErrDenied) })
	expectLogin(t, f, "bob", "one", nil)
}

// The kubelet presents a subdirectory as a symlink, like everything else.
func TestSubdirectoryInASecretIsIgnored(t *testing.T) {
	dir := t.TempDir()
	mountSecret(t, dir, map[string]string{"anna": "one"})
	if err := errors.Join(os.Mkdir(dir+"/..data/tls", 0o755), os.Symlink("..data/tls", dir+"/tls")); err != nil {
		t.Fatal(err)
	}

	f := NewDir(dir, hclog.NewNullLogger())
	expectLogin(t, f, "anna", "one", nil)
	if err, skipped := f.Check(), f.Skipped(); err != nil || len(skipped) > 0 {
		t.Errorf("got error %v, skipped %q", err, skipped)
	}
}

func TestMissingDirectorySaysThatOldPasswordsStillWork(t *testing.T) {
	dir := t.TempDir()
	mountSecret(t, dir, map[string]string{"anna": "one"})
	f := NewDir(dir, hclog.NewNullLogger())
	if err := errors.Join(f.Check(), os.RemoveAll(dir)); err != nil {
		t.Fatal(err)
	}

	expectLogin(t, f, "anna", "one", nil)
	if err := f.Check(); err == nil || !strings.Contains(err.Error(), "old passwords still work") {
		t.Errorf("got error %v", err)
	}
}

func TestCheckFailsIfNoPasswordFileIsReadable(t *testing.T) {
	dir := t.TempDir()
	if err := os.Symlink("missing", dir+"/ann"); err != nil {
		t.Fatal(err)
	}
	if f := NewDir(dir, hclog.NewNullLogger()); f.Check() == nil || f.IsEmpty() {
		t.Errorf("got %v, empty: %t", f.Check(), f.IsEmpty())
	}
}

func TestKnownClientOnlyReadsItsOwnFile(t *testing.T) {
	dir := t.TempDir()
	mountSecret(t, dir, map[string]string{"anna": "one", "bob": "two"})
	f := NewDir(dir, hclog.NewNullLogger())
	logIn := func(password string) (User, error) {
		return f.Authenticate(t.Context(), Login{Name: "anna", Password: password, Known: true})
	}
	expectLogin(t, f, "anna", "one", nil)

	mountSecret(t, dir, map[string]string{"anna": "one", "bob": "two", "carl": "three"})
	user, err := logIn("one")
	if err != nil || user.Recheck(t.Context()) != nil || len(f.entries) != 2 {
		t.Fatalf("got %v after loading %d users, want a login without a reload", err, len(f.entries))
	}

	for _, changed := range []map[string]string{{"anna": "new"}, {"anna": "one\nand more"}, {"bob": "two"}} {
		mountSecret(t, dir, map[string]string{"anna": "one"})
		expectLogin(t, f, "anna", "one", nil)
		mountSecret(t, dir, changed)
		if _, err := logIn("one"); !errors.Is(err, ErrDenied) || user.Recheck(t.Context()) == nil {
			t.Errorf("%q: the old password still works: %v", changed, err)
		}
	}
}
