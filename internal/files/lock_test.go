package files

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

func TestDirectoryIsLockedForOneProcess(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "a", "b")
	unlock, err := LockDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := LockDir(dir); err == nil || !strings.Contains(err.Error(), "in use by another mailraft process") {
		t.Errorf("unexpected result from the second lock: %v", err)
	}
	unlock()
	if unlock, err = LockDir(dir); err != nil {
		t.Fatal(err)
	}
	unlock()
}

// A child process has a copy of the lock's descriptor between fork and exec.
func TestUnlockDoesNotWaitForChildProcesses(t *testing.T) {
	f, err := os.Create(lockFile(t.TempDir()))
	if err != nil || !TryLock(f) {
		t.Fatalf("cannot lock the file: %v", err)
	}
	inherited, err := syscall.Dup(int(f.Fd()))
	if err != nil {
		t.Fatal(err)
	}
	defer syscall.Close(inherited)

	Release(f)
	unlock, err := LockDir(filepath.Dir(f.Name()))
	if err != nil {
		t.Fatal(err)
	}
	unlock()
}

// Root would create files that the directory's owner can't read, and would
// follow that user's symlinks.
func TestRootDoesNotUseTheDirectoryOfAnotherUser(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("changing a file's owner requires root")
	}
	dir := t.TempDir()
	if err := os.Chown(dir, 4321, 4321); err != nil {
		t.Fatal(err)
	}
	_, err := LockDir(dir)
	if !errors.Is(err, ErrWrongOwner) || !strings.Contains(err.Error(), "owned by user 4321, but running as root") {
		t.Errorf("got error %v, want ErrWrongOwner with both users", err)
	}
	if left, _ := os.ReadDir(dir); len(left) > 0 {
		t.Errorf("these files were created: %v", left)
	}
	if err := os.Symlink("/etc/passwd", lockFile(dir)); err != nil {
		t.Fatal(err)
	}
	if _, err := LockDir(dir); !errors.Is(err, ErrWrongOwner) {
		t.Errorf("got error %v with a link to a file owned by root, want ErrWrongOwner", err)
	}
}

func TestChownDirOnlyFollowsRootsSymlinks(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("requires root")
	}
	const service = 65534
	base := t.TempDir()
	t.Chdir(base)
	if err := errors.Join(os.Mkdir("etc", 0o755), os.Mkdir("disk", 0o755), os.MkdirAll("home/mount", 0o755),
		os.Chown("home", service, service), os.Symlink(base+"/etc", "home/planted"), os.Symlink(base+"/disk", "link"),
		os.Symlink("home/planted", "indirect")); err != nil {
		t.Fatal(err)
	}

	for dir, want := range map[string]int{"home/planted": 0, "indirect": 0, "home/mount": service, "link": service} {
		if err := ChownDir(dir, service, service); ownerOf(dir) != want || (err == nil) != (want == service) {
			t.Errorf("%s belongs to %d, with error %v; want %d", dir, ownerOf(dir), err, want)
		}
	}
}
