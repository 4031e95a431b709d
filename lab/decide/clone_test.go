//go:build e2e

package main

import (
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

// TestScratchClone runs "make decide" in a clone of the last commit. It's slow,
// because a new module path means recompiling all of our packages.
func TestScratchClone(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "clone")
	if out, err := exec.Command("git", "clone", "-q", "../..", dir).CombinedOutput(); err != nil {
		t.Fatalf("clone: %v\n%s", err, out)
	}
	expect := func(script string, wants ...string) {
		t.Helper()
		cmd := exec.Command("sh", "-ec", script)
		cmd.Dir = dir
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", script, err, out)
		}
		for _, want := range wants {
			if !strings.Contains(string(out), want) {
				t.Errorf("%s: want %q in:\n%s", script, want, out)
			}
		}
	}

	// The path doesn't end in "mailraft", so that nothing can match it by accident.
	expect(`echo 'The terms.' > ../terms
		make decide LICENSE=LicenseRef-Test LICENSE_FILE=../terms MODULE=github.com/Example/queue CONTACT=ann@example.org
		git add LICENSE`)
	expect(`files=$(gofmt -l .); echo "$files"; test -z "$files"`)
	expect(`! git grep -E "no license yet|None has been chosen|hasn't chosen|have a security contact" -- '*.md'`)
	expect("cat SECURITY.md", "<ann@example.org>")
	expect("go -C lab list -deps -test -tags e2e ./...", "github.com/Example/queue/lab/simulation")

	expect("make packages FORMATS='deb chart' VERSION=9.8.7 BUILDFLAGS= ARCHITECTURES=" + runtime.GOARCH + " PACKAGE_GO=" + runtime.Version())
	expect("bin/packages/*/mailraft --version", "9.8.7")
	expect("go version -m bin/packages/*/mailraft", "github.com/Example/queue/cmd/mailraft")
	expect("head -n 1 bin/packages/*/copyright", "The terms.")
	expect("dpkg-deb --field bin/packages/*.deb", "<ann@example.org>", "Homepage: https://github.com/Example/queue")
	expect("tar -xzOf bin/packages/*.tgz mailraft/values.yaml", "\n  repository: ghcr.io/example/queue\n")

	// Data that was written under the old path must still be readable.
	expect("go test -vet=off -run TestOldDataDirectories ./member")
	expect("go test -vet=off -short ./internal/structure ./docs")
}
