// Package build compiles mailraft for tests and benchmarks, optionally with
// patched source code. Its users are the lab, the end-to-end tests, and tests
// that remove a safeguard to confirm that something then fails.
//
// [Mailraft] builds the binaries. An [Edit] describes one patch, which is
// applied through the go command's -overlay flag without touching the checkout.
// Commonly used sets of edits are in variants.go. The upgrade tests get the
// previous release from [CheckOutLastRelease].
//
// The package runs the go command, so it only works inside the source tree.
package build

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"mailraft/internal/structure"
)

// Mailraft compiles the mailraft binary with edits applied and writes it to
// path. It also writes mailraft-hook, the Dovecot hook, to the same directory.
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
	root, err := Root()
	if err != nil {
		return err
	}
	if path, err = filepath.Abs(path); err != nil {
		return err
	}

	for name, path := range map[string]string{"mailraft": path, "mailraft-hook": filepath.Join(filepath.Dir(path), "mailraft-hook")} {
		cmd := exec.Command("go", "-C", root, "build", "-overlay", overlay, "-o", path, "./cmd/"+name)
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOGC=400") // the compiler is faster with a larger heap
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("build %s (requires Go and must be run from the source tree): %w\n%s", name, err, out)
		}
	}
	return nil
}

// Root returns the root directory of the mailraft module. The working directory
// must be inside that module or the lab module.
func Root() (string, error) {
	dir, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", structure.Module).Output()
	if err != nil {
		return "", fmt.Errorf("find the source tree: %w", err)
	}
	return strings.TrimSpace(string(dir)), nil
}

// An Edit replaces one string in a source file, or adds a new file. It only
// affects a temporary copy, never the file in the checkout.
type Edit struct {
	File string // relative to the root of the mailraft module
	Old  string // must occur exactly once in File; empty to add a new file
	New  string
}

// Overlay applies edits in order to copies of the source files, which it writes
// to dir. It returns the path of a JSON file to pass to the go command's
// -overlay flag. It fails unless each edit's Old text occurs exactly once.
func Overlay(dir string, edits ...Edit) (string, error) {
	root, err := Root()
	if err != nil {
		return "", err
	}
	copies := map[string]string{} // source path -> path of the edited copy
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
