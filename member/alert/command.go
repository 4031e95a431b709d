package alert

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"mailraft/admin/api"
)

const (
	commandTimeout = 30 * time.Second
	maxOutput      = 500 // bytes of command output to keep
)

// runCommand runs alert-command, which typically forwards alerts to a pager or
// chat service. The command is run by the shell, with the alert's text on
// stdin. runCommand returns up to maxOutput bytes of its output, or includes
// them in the error if it fails.
func runCommand(ctx context.Context, command string, m *api.AlertMessage) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()

	var out limitedOutput
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", command)
	cmd.Env = append(os.Environ(),
		"MAILRAFT_HEALTH="+m.Health,
		"MAILRAFT_SUBJECT="+m.Subject,
		"MAILRAFT_BOUNDARY="+m.Boundary,
		"MAILRAFT_MEMBER="+m.Member,
	)
	cmd.Stdin = strings.NewReader(m.Text)
	cmd.Stdout, cmd.Stderr = &out, &out
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) } // kill the whole process group
	cmd.WaitDelay = time.Second

	err := cmd.Run()
	if errors.Is(err, exec.ErrWaitDelay) {
		err = nil // the command succeeded but left a background process holding its output open
	}
	if ctx.Err() != nil {
		err = errors.New("timed out")
	}

	text := strings.TrimSpace(string(out))
	if err != nil {
		return "", fmt.Errorf("alert-command failed: %w: %s", err, text)
	}
	return text, nil
}

// limitedOutput is an io.Writer that keeps the first maxOutput bytes and
// discards the rest.
type limitedOutput []byte

func (o *limitedOutput) Write(p []byte) (int, error) {
	*o = append(*o, p[:min(len(p), maxOutput-len(*o))]...)
	return len(p), nil
}
