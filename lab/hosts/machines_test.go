//go:build e2e

package hosts

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"

	"mailraft/lab/build"
)

// runOnHosts starts n fresh machines, and repeats the test in their network. It returns the
// directory with the packages of the given releases in the repeated run, and "" in the original one,
// which must then return.
func runOnHosts(t *testing.T, n int, releases ...string) (packages string) {
	t.Helper()
	const mark = "MAILRAFT_HOSTS_PACKAGES"
	if dir := os.Getenv(mark); dir != "" {
		return dir
	}
	if os.Getuid() != 0 {
		t.Skip("machines with systemd require root")
	}
	debianHosts(t, "", "down") // machines of a test that was killed
	t.Cleanup(func() { debianHosts(t, "", "down") })
	dir := t.TempDir()
	var built error
	var wg sync.WaitGroup
	wg.Go(func() { built = buildPackages(dir, releases) }) // while the base image is downloaded
	_, err := tryDebianHosts("", "up", fmt.Sprint(n))
	wg.Wait()
	if err := errors.Join(err, built); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("./debian-hosts", "run", "client", "--", os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v", "-test.count=1")
	cmd.Env = append(os.Environ(), mark+"="+dir)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	if err := cmd.Run(); err != nil {
		t.Fatal(err)
	}
	return ""
}

// buildPackages writes a Debian package for each release. DIR/this gets this version, and DIR/next a
// later version with another format of log entries.
func buildPackages(dir string, releases []string) error {
	overlay, err := build.Overlay(dir, build.NextRelease...)
	if err != nil {
		return err
	}
	for _, p := range []struct{ name, version, flags string }{{"this", "0.1.0", ""}, {"next", "0.2.0", "-overlay=" + overlay}} {
		if !slices.Contains(releases, p.name) {
			continue
		}
		// The installed version of Go, and flags for which most packages are compiled already, save minutes.
		cmd := exec.Command("make", "packages", "ARCHITECTURES="+runtime.GOARCH, "FORMATS=deb", "PACKAGE_GO="+runtime.Version(), "VERSION="+p.version, "BUILDFLAGS="+p.flags)
		cmd.Dir = "../.."
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("build the package: %w\n%s", err, out)
		}
		if err := os.Mkdir(filepath.Join(dir, p.name), 0o755); err != nil {
			return err
		}
		files, err := filepath.Glob("../../bin/packages/*.deb")
		if err != nil || len(files) != 1 {
			return fmt.Errorf("make has built %q instead of one package: %w", files, err)
		}
		if out, err := exec.Command("cp", files[0], filepath.Join(dir, p.name)).CombinedOutput(); err != nil { // dir may be on another disk
			return fmt.Errorf("copy the package: %w\n%s", err, out)
		}
	}
	return nil
}

// debianHosts runs the program debian-hosts, and returns its output.
func debianHosts(t *testing.T, stdin string, args ...string) string {
	t.Helper()
	out, err := tryDebianHosts(stdin, args...)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

func tryDebianHosts(stdin string, args ...string) (string, error) {
	cmd := exec.Command("./debian-hosts", args...)
	cmd.Stdin = strings.NewReader(stdin)
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("debian-hosts %s: %w\n%s", strings.Join(args, " "), err, out)
	}
	return string(out), err
}
