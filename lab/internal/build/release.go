package build

import (
	"os/exec"
	"testing"
)

// LastVersion and lastCommit identify the release that the upgrade tests start from.
const (
	LastVersion = "0.9.0"
	lastCommit  = "5e0dc65d4fbe86f16f5c38118545aea7d8cfabd7"
)

// CheckOutLastRelease returns a temporary directory with the source of
// [LastVersion]. It skips the test if that isn't in Git history.
func CheckOutLastRelease(t testing.TB) (source string) {
	t.Helper()
	root, err := Root()
	if err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("git", "-C", root, "cat-file", "-e", lastCommit+"^{commit}").CombinedOutput(); err != nil {
		t.Skipf("cannot find commit %s; use a Git clone with full history (git fetch --unshallow): %v: %s", lastCommit, err, out)
	}

	// An archive wouldn't do, because "make packages" runs Git.
	source = t.TempDir()
	for _, args := range [][]string{
		{"clone", "--quiet", "--shared", "--no-checkout", root, source},
		{"-C", source, "checkout", "--quiet", "--detach", lastCommit},
	} {
		cmd := exec.CommandContext(t.Context(), "git", args...)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", cmd, err, out)
		}
	}
	return source
}

// LastPackages is like [Packages], but builds the source that
// [CheckOutLastRelease] returned.
func LastPackages(source, dir, formats string) error {
	// Without -trimpath, the build cache would miss in each new temporary directory.
	return makePackages(source, dir, LastVersion, formats, "-trimpath")
}
