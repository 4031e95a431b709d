package build

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
)

// Packages runs "make packages" for this architecture with edits applied, and
// copies the results to dir, which it creates if necessary. formats is a list
// for FORMATS in the Makefile, such as "image chart".
func Packages(dir, version, formats string, edits ...Edit) error {
	root, err := Root()
	if err != nil {
		return err
	}

	// Each build empties bin/packages, so another test in this source tree must wait.
	tree, err := os.Open(root)
	if err != nil {
		return err
	}
	defer tree.Close()
	if err := syscall.Flock(int(tree.Fd()), syscall.LOCK_EX); err != nil {
		return fmt.Errorf("lock the source tree: %w", err)
	}

	temp, err := os.MkdirTemp("", "mailraft-build-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(temp)
	overlay, err := Overlay(temp, edits...)
	if err != nil {
		return err
	}

	// Replacing the default, -trimpath, lets us reuse what the tests have compiled.
	return makePackages(root, dir, version, formats, "-overlay="+overlay)
}

// makePackages runs "make packages" in root, and copies the results to dir. It
// saves minutes by using the installed Go version.
func makePackages(root, dir, version, formats, buildFlags string) error {
	cmd := exec.Command("make", "-C", root, "packages", "ARCHITECTURES="+runtime.GOARCH, "FORMATS="+formats,
		"PACKAGE_GO="+runtime.Version(), "VERSION="+version, "BUILDFLAGS="+buildFlags)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build the packages: %w\n%s", err, out)
	}
	return copyFiles(filepath.Join(root, "bin", "packages"), dir)
}

// copyFiles copies the files in one directory to another, skipping subdirectories.
func copyFiles(from, to string) error {
	entries, err := os.ReadDir(from)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(to, 0o755); err != nil {
		return err
	}

	for _, e := range entries {
		if e.IsDir() {
			continue
		}
		data, err := os.ReadFile(filepath.Join(from, e.Name()))
		if err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(to, e.Name()), data, 0o644); err != nil {
			return err
		}
	}
	return nil
}
