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
	outputMax      = 500 // bytes of the output that are kept
)

// runCommand runs alert-command, with which an operator passes alerts to a pager or a chat. The shell command
// gets the text of the alert as its input. runCommand returns the beginning of the output, in the error if
// the command fails.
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
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) } // with its children
	cmd.WaitDelay = time.Second

	err := cmd.Run()
	if errors.Is(err, exec.ErrWaitDelay) {
		err = nil // it succeeded, and has left a process in the background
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

// limitedOutput keeps the first bytes that are written to it.
type limitedOutput []byte

func (o *limitedOutput) Write(p []byte) (int, error) {
	*o = append(*o, p[:min(len(p), outputMax-len(*o))]...)
	return len(p), nil
}
