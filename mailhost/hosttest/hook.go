package hosttest

import (
	"os/exec"
	"path/filepath"
	"testing"

	"mailraft/internal/structure"
	"mailraft/internal/system"
)

// BuildHook compiles mailraft-hook. It's for tests that set up a real Dovecot
// from within the test process. The setup code looks for the hook next to the
// mailraft executable, so BuildHook overrides that executable's path for the
// rest of the test.
func BuildHook(t *testing.T) {
	dir := t.TempDir()
	if out, err := exec.Command("go", "build", "-o", dir, structure.Module+"/cmd/mailraft-hook").CombinedOutput(); err != nil {
		t.Fatalf("build the hook: %v\n%s", err, out)
	}
	replace(t, &system.Executable, func() (string, error) { return filepath.Join(dir, "mailraft"), nil })
}
