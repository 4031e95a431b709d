package users

import (
	"bytes"
	"context"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
)

// newFile creates a file with the users anna, who may send as sales, and bob. Their
// passwords are "one" and "two".
func newFile(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "users")
	err := errors.Join(
		Add(path, User{Name: "anna", Senders: []string{"sales@example.test"}}, "one"),
		Add(path, User{Name: "bob"}, "two"))
	if err != nil {
		t.Fatal(err)
	}
	return path
}

func openFile(t *testing.T, path string) (f *File, log *bytes.Buffer) {
	t.Helper()
	log = new(bytes.Buffer)
	f, err := OpenFile(path, hclog.New(&hclog.LoggerOptions{Output: log}))
	if err != nil {
		t.Fatal(err)
	}
	return f, log
}

// expectLogin checks the result of a login. want is nil or ErrDenied.
func expectLogin(t *testing.T, f *File, name, password string, want error) {
	t.Helper()
	if _, err := f.Authenticate(context.Background(), Login{Name: name, Password: password}); !errors.Is(err, want) {
		t.Errorf("login as %q with password %q: got %v, want %v", name, password, err, want)
	}
}

func TestFileMustExist(t *testing.T) {
	if _, err := OpenFile(filepath.Join(t.TempDir(), "users"), hclog.NewNullLogger()); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("got error %v", err)
	}
}

func TestLoginThatCannotWaitIsBusy(t *testing.T) {
	f, _ := openFile(t, newFile(t))
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := f.Authenticate(ctx, Login{Name: "anna", Password: "one"}); !errors.Is(err, ErrBusy) {
		t.Errorf("got %v, want %v", err, ErrBusy)
	}
}

func TestFileAuthenticates(t *testing.T) {
	f, _ := openFile(t, newFile(t))
	expectLogin(t, f, "anna", "one", nil)
	expectLogin(t, f, "bob", "two", nil)
	for _, wrong := range [][2]string{{"bob", "one"}, {"bob", ""}, {"Bob", "two"}, {"carol", "two"}, {"", ""}, {"#x", "one"},
		{"a:b", "two"}, {"bob", strings.Repeat("x", maxPassword+1)}} {
		expectLogin(t, f, wrong[0], wrong[1], ErrDenied)
	}
}

func TestSetPasswordInFileWithCRLF(t *testing.T) {
	path := filepath.Join(t.TempDir(), "users")
	line := formatLine(User{Name: "anna", Senders: []string{"*"}}, "one")
	if err := os.WriteFile(path, []byte(line+"\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := SetPassword(path, "anna", "two"); err != nil {
		t.Fatal(err)
	}
	f, _ := openFile(t, path)
	expectLogin(t, f, "anna", "two", nil)
}

func TestFileIsReloadedAfterChange(t *testing.T) {
	path := newFile(t)
	f, _ := openFile(t, path)
	if err := SetPassword(path, "anna", "three"); err != nil {
		t.Fatal(err)
	}
	expectLogin(t, f, "anna", "one", ErrDenied)
	anna, err := f.Authenticate(context.Background(), Login{Name: "anna", Password: "three"})
	if err != nil {
		t.Fatal(err)
	}
	if len(anna.Senders) != 1 {
		t.Errorf("after the password change, anna has senders %q", anna.Senders)
	}

	if err := Remove(path, "bob"); err != nil {
		t.Fatal(err)
	}
	expectLogin(t, f, "bob", "two", ErrDenied)
	expectLogin(t, f, "bob", "three", ErrDenied) // an unknown user is checked against anna's hash

	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	expectLogin(t, f, "anna", "three", ErrDenied)
}

func TestOldUsersStayValidIfFileIsBroken(t *testing.T) {
	path := newFile(t)
	f, log := openFile(t, path)
	if err := os.WriteFile(path, []byte("nonsense with s3cret in it\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		expectLogin(t, f, "anna", "one", nil)
	}
	if n := strings.Count(log.String(), "cannot read the users file"); n != 1 {
		t.Errorf("the error was logged %d times, want 1:\n%s", n, log)
	}
	if strings.Contains(log.String(), "s3cret") {
		t.Errorf("the log contains a password:\n%s", log)
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	expectLogin(t, f, "anna", "one", nil)
}

// Users must still be able to log in while an attacker is guessing passwords. A
// login from a new address waits for at most one guess per network, and a login
// from a known address doesn't wait for any.
func TestGuessesDoNotDelayOtherLogins(t *testing.T) {
	const guesses = 20
	path := newFile(t)
	synctest.Test(t, func(t *testing.T) {
		f, _ := openFile(t, path)
		_ = f.hashSlots.Acquire(t.Context(), maxHashes) // hold every slot until all logins are waiting
		var guessed atomic.Int32
		for range guesses {
			go func() {
				_, _ = f.Authenticate(t.Context(), Login{Name: "anna", Password: "guess", Network: netip.MustParsePrefix("192.0.2.0/24")})
				guessed.Add(1)
			}()
		}
		synctest.Wait()
		if _, err := f.Authenticate(t.Context(), Login{Name: "anna", Password: "one", Known: true}); err != nil {
			t.Errorf("anna cannot log in from a known address: %v", err)
		}
		var loggedIn atomic.Bool
		go func() {
			_, err := f.Authenticate(t.Context(), Login{Name: "anna", Password: "one", Network: netip.MustParsePrefix("198.51.100.0/24")})
			loggedIn.Store(err == nil)
		}()
		synctest.Wait()

		// Free one slot and take it back right after anna, so that no guess runs
		// while we count.
		go func() { _ = f.hashSlots.Acquire(t.Context(), 1) }()
		synctest.Wait()
		f.hashSlots.Release(1)
		synctest.Wait()
		if n := guessed.Load(); !loggedIn.Load() || n != 1 {
			t.Errorf("after %d guesses, anna's login from a new address succeeded: %t; want true after 1", n, loggedIn.Load())
		}

		f.hashSlots.Release(1)
		synctest.Wait()
		if n := guessed.Load(); n != guesses || len(f.networkLocks) != 0 {
			t.Errorf("%d of %d guesses were checked, and %d network locks remain", n, guesses, len(f.networkLocks))
		}
	})
}

// The process briefly runs out of file descriptors. The file itself doesn't change.
func TestFileIsReloadedAfterTransientError(t *testing.T) {
	f := NewFile(newFile(t), hclog.NewNullLogger())
	var old syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &old); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Max: old.Max}); err != nil {
		t.Fatal(err)
	}
	err := f.Check()
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &old); err != nil {
		t.Fatal(err)
	}
	if !errors.Is(err, syscall.EMFILE) {
		t.Errorf("with no file descriptors left, got error %v, want EMFILE", err)
	}
	if err := f.Check(); err != nil {
		t.Errorf("the error didn't clear: %v", err)
	}
}

func TestParseErrorIncludesLineButNotPassword(t *testing.T) {
	hash := NewHash("x").String()
	for text, want := range map[string]string{
		"a:" + hash + "\nb":                  "line 2: expected NAME:HASH",
		"a:s3cret":                           `line 1: user "a": not an argon2id hash`,
		"\n\na:" + hash + "\na:" + hash:      `line 4: duplicate user "a"`,
		"a:" + hash + ":x":                   `line 1: invalid sender "x"`,
		"a:" + hash + ":x@y,":                `line 1: invalid sender ""`,
		"a:" + hash + ":x@y:z":               "line 1: expected NAME:HASH",
		" a:" + hash:                         `line 1: invalid username " a"`,
		"a:" + strings.Repeat("s3cret", 100): `line 1: user "a": not an argon2id hash`,
	} {
		_, err := parseFile(text)
		if err == nil {
			t.Errorf("%q: no error", text)
			continue
		}
		if !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%q: got %q, want %q", text, err, want)
		}
		if strings.Contains(err.Error(), "s3cret") {
			t.Errorf("the error contains a password: %v", err)
		}
	}
}

func TestEditErrors(t *testing.T) {
	path := newFile(t)
	if err := Add(path, User{Name: "bob"}, "two"); err != nil {
		t.Errorf("repeating Add failed: %v", err)
	}
	for _, c := range []struct {
		err  error
		want string
	}{
		{Add(path, User{Name: "anna"}, "y"), ErrUserExists.Error()},
		{Add(path, User{Name: "anna"}, "one"), ErrUserExists.Error()},
		{Add(path, User{Name: "bob"}, "y"), ErrUserExists.Error()},
		{Add(path, User{Name: "a b"}, "y"), "invalid username"},
		{Add(path, User{Name: "#a"}, "y"), "invalid username"},
		{Add(path, User{Name: "carol", Senders: []string{"x"}}, "y"), "invalid sender"},
		{Add(path, User{Name: "carol", Senders: []string{"a@b,c"}}, "y"), "invalid sender"},
		{Add(path, User{Name: "carol", Senders: []string{"a@b:c"}}, "y"), "invalid sender"},
		{Add(path, User{Name: "carol", Senders: []string{"a\nb@c"}}, "y"), "invalid sender"},
		{Add(path, User{Name: "carol"}, strings.Repeat("y", maxPassword+1)), "invalid password"},
		{Add(path, User{Name: "carol"}, ""), "invalid password"},
		{SetPassword(path, "anna", "a\x00b"), "invalid password"},
		{SetPassword(path, "ann", "y"), ErrNoUser.Error()},
		{Remove(path, "# comment"), ErrNoUser.Error()},
	} {
		if c.err == nil || !strings.Contains(c.err.Error(), c.want) {
			t.Errorf("got error %v, want %q", c.err, c.want)
		}
	}
}

func TestEditKeepsCommentsAndMode(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "users")
	if err := os.WriteFile(path, []byte("# comment\n\nanna:"+NewHash("x").String()+":@example.test\n"), 0o640); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(Add(path, User{Name: "bob", Senders: []string{"*"}}, "y"), Remove(path, "anna")); err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if !strings.HasPrefix(string(text), "# comment\n\nbob:$argon2id$") || !strings.HasSuffix(string(text), ":*\n") {
		t.Errorf("the file contains %q", text)
	}
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	if mode := info.Mode().Perm(); mode != 0o640 {
		t.Errorf("got file mode %v, want 0640", mode)
	}
	list, err := List(path)
	if err != nil {
		t.Fatal(err)
	}
	if len(list) != 1 || list[0].Name != "bob" {
		t.Errorf("got users %v, want bob", list)
	}
	if files, _ := os.ReadDir(dir); len(files) != 1 {
		t.Errorf("the directory contains temporary files: %v", files)
	}
}

func TestNewFileIsReadableByGroupOfDirectory(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("requires root to change the directory's group")
	}
	const group = 4321
	dir := t.TempDir()
	if err := os.Chown(dir, 0, group); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "users")
	for _, name := range []string{"anna", "bob"} { // the first creates the file, the second replaces it
		if err := Add(path, User{Name: name}, "x"); err != nil {
			t.Fatal(err)
		}
		info, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		if s := info.Sys().(*syscall.Stat_t); s.Uid != 0 || s.Gid != group {
			t.Errorf("the file belongs to %d:%d, want 0:%d", s.Uid, s.Gid, group)
		}
		if mode := info.Mode().Perm(); mode != 0o640 {
			t.Errorf("got file mode %v, want 0640", mode)
		}
	}
}

func TestKnownClientSkipsTheHashUntilThePasswordChanges(t *testing.T) {
	path := newFile(t)
	f, _ := openFile(t, path)
	noHash, cancel := context.WithCancel(t.Context()) // a login that needs a hash fails with ErrBusy
	cancel()
	expect := func(name, password string, isKnown bool, want error) {
		t.Helper()
		if _, err := f.Authenticate(noHash, Login{Name: name, Password: password, Known: isKnown}); !errors.Is(err, want) {
			t.Errorf("%s with %q, known=%t: got %v, want %v", name, password, isKnown, err, want)
		}
	}

	expect("anna", "one", true, ErrBusy)
	expectLogin(t, f, "anna", "one", nil)
	expect("anna", "one", true, nil)
	expect("anna", "one", false, ErrBusy)
	expect("anna", "two", true, ErrDenied)                                   // so that it's counted
	for _, name := range []string{"bob", "carol", "dave", "erin", "frank"} { // some have anna as their decoy
		expect(name, "one", true, ErrBusy)
	}

	if err := SetPassword(path, "anna", "new"); err != nil {
		t.Fatal(err)
	}
	expect("anna", "one", true, ErrBusy)
	expectLogin(t, f, "anna", "new", nil)
	expect("anna", "one", true, ErrDenied)

	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	expect("anna", "new", true, ErrBusy)
}
