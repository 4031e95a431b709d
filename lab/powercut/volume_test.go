package powercut

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"mailraft/internal/files"

	"golang.org/x/sys/unix"
)

// useOwnMounts moves the test into its own mount namespace. The goroutine stays
// locked to its thread, so the kernel removes the mounts when the test ends.
func useOwnMounts(t *testing.T) {
	t.Helper()
	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		t.Skipf("no mount namespace: %v", err)
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		t.Fatal(err)
	}
}

// A member can't start without its identity file, so the file must be durable
// by the time WriteFile returns, whether it's new or replaces an existing one.
func TestWrittenFileSurvivesAPowerCut(t *testing.T) {
	if why := Unsupported(); why != "" {
		t.Skip(why)
	}
	useOwnMounts(t)
	dir := t.TempDir()
	m, err := mountImageFS(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer m.server.Unmount()
	rng := rand.New(rand.NewPCG(1, 1))
	for format := range formats {
		if why := MissingFormat(format); why != "" {
			t.Logf("%s is not tested: %s", format, why)
			continue
		}
		v, err := newVolume(m, filepath.Join(t.TempDir(), format), format)
		if err != nil {
			t.Fatal(err)
		}
		path := filepath.Join(v.dir, "member.json")
		for _, text := range []string{"new", "replaced"} {
			if err := files.WriteFile(path, []byte(text)); err != nil {
				t.Fatal(err)
			}
			after, _ := v.disk.cutPower(rng, 0)
			if err := v.restore(after); err != nil {
				t.Fatal(err)
			}
			if got, err := os.ReadFile(path); string(got) != text {
				t.Errorf("%s: the file has %q after a power cut, want %q, %v", format, got, text, err)
			}
		}
		if err := v.unmount(); err != nil {
			t.Error(err)
		}
	}
}
