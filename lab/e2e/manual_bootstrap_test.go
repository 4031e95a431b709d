//go:build e2e

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"mailraft/lab/internal/page"
)

// TestThreeMembersStartedManually follows docs/queue/install.md to start
// three members on one machine, and checks that each accepts mail.
func TestThreeMembersStartedManually(t *testing.T) {
	t.Parallel()
	if !runInNamespace(t) {
		return
	}

	const check = `
for n in 1 2 3; do
	until swaks --silent 3 --server 127.0.0.1:253$n --from bob@example.org --to alice@example.test; do sleep 1; done
done
until [ "$(ls mail/example.test/alice/new | wc -l)" -ge 3 ] && mailraft check; do sleep 1; done
kill %1 %2 %3
wait`
	block := page.Read(t, "queue/install").Section("Try three members on one machine")[0]
	out, err := newNewcomer(t).shell(block + check).CombinedOutput()
	t.Logf("%s", out)
	if err != nil {
		t.Fatal(err)
	}
}

// newcomer is an unprivileged user following the docs. The docs use fixed
// ports, so the test needs its own network namespace.
type newcomer struct {
	t    *testing.T
	home string
	path string
}

const newcomerUID = 65534

// newNewcomer returns a user with mailraft installed in ~/bin, which is on their PATH.
func newNewcomer(t *testing.T) *newcomer {
	t.Helper()
	runCommand(t, "ip", "link", "set", "lo", "up")

	home, err := os.MkdirTemp("", "new comer") // only root can enter t.TempDir; the space tests our quoting
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(home) })
	if err := os.Chown(home, newcomerUID, newcomerUID); err != nil {
		t.Fatal(err)
	}

	runCommand(t, "install", "-D", exe, filepath.Join(home, "bin", "mailraft"))
	return &newcomer{t: t, home: home, path: home + "/bin:/usr/bin:/bin"}
}

// shell returns a shell command that exits on the first error. Its background
// jobs are stopped when the test ends.
func (n *newcomer) shell(script string) *exec.Cmd {
	cmd := exec.Command("timeout", "5m", "bash", "-e", "-o", "pipefail", "-c", script)
	cmd.Dir = n.home
	cmd.Env = []string{"HOME=" + n.home, "PATH=" + n.path}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Credential: &syscall.Credential{Uid: newcomerUID, Gid: newcomerUID}}
	cmd.WaitDelay = time.Minute // jobs keep the output open

	n.t.Cleanup(func() {
		if cmd.Process != nil {
			_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM)
			_ = cmd.Wait()
		}
	})
	return cmd
}
