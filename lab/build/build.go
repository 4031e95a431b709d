// Package build compiles mailraft for programs that test or measure it: the lab,
// the end-to-end tests, and the tests that must fail without a certain guard. It
// can change the source for one compilation. It runs the go command, so it works
// only inside the source tree.
package build

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// Mailraft compiles the mailraft binary with the given changes and writes it to
// path. The hook for Dovecot is written beside it.
func Mailraft(path string, edits ...Edit) error {
	dir, err := os.MkdirTemp("", "mailraft-build-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	overlay, err := Overlay(dir, edits...)
	if err != nil {
		return err
	}
	root, err := FindRoot()
	if err != nil {
		return err
	}
	if path, err = filepath.Abs(path); err != nil {
		return err
	}

	for name, path := range map[string]string{"mailraft": path, "mailraft-hook": filepath.Join(filepath.Dir(path), "mailraft-hook")} {
		cmd := exec.Command("go", "-C", root, "build", "-overlay", overlay, "-o", path, "./cmd/"+name)
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("build %s (requires Go and must be run from the source tree): %w\n%s", name, err, out)
		}
	}
	return nil
}

// FindRoot returns the directory of the product's module. The working directory must be in that module or in the lab.
func FindRoot() (string, error) {
	dir, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "mailraft").Output()
	if err != nil {
		return "", fmt.Errorf("find the source tree: %w", err)
	}
	return strings.TrimSpace(string(dir)), nil
}

// Edit replaces one text in a source file. The file on disk stays as it is: the
// compiler reads a changed copy.
type Edit struct {
	File string // path below the root of the product's module
	Old  string // must be in File exactly once; empty if File does not exist yet
	New  string
}

// Overlay writes changed copies of source files to dir, and returns the path of
// the list of them that the go command reads with -overlay. It fails if the
// source no longer has a text that an edit replaces.
func Overlay(dir string, edits ...Edit) (string, error) {
	root, err := FindRoot()
	if err != nil {
		return "", err
	}
	copies := map[string]string{} // path of the file: path of its copy
	for _, e := range edits {
		file := filepath.Join(root, e.File)
		from := file
		if changed, ok := copies[file]; ok {
			from = changed
		}
		text, err := os.ReadFile(from)
		if err != nil && e.Old != "" {
			return "", err
		}
		if n := strings.Count(string(text), e.Old); n != 1 {
			return "", fmt.Errorf("%s contains this text %d times, want exactly once: %s", e.File, n, e.Old)
		}
		copies[file] = filepath.Join(dir, strings.ReplaceAll(e.File, "/", "_"))
		if err := os.WriteFile(copies[file], []byte(strings.Replace(string(text), e.Old, e.New, 1)), 0o600); err != nil {
			return "", err
		}
	}
	list, err := json.Marshal(map[string]any{"Replace": copies})
	if err != nil {
		return "", fmt.Errorf("encode overlay: %w", err)
	}
	path := filepath.Join(dir, "overlay.json")
	return path, os.WriteFile(path, list, 0o600)
}
