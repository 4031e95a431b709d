package postfix

// Postfix can't check passwords itself, so this file runs the Dovecot
// authentication service that most sites use for that.

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"mailraft/internal/await"
)

// SASL is a private Dovecot 2.3 instance that only checks passwords.
type SASL struct {
	Socket string // the value for smtpd_sasl_path
	PID    int    // process ID of Dovecot's master

	cmd    *exec.Cmd
	exited chan struct{}
}

const dovecotTemplate = `base_dir = %[1]s/dovecot
state_dir = %[1]s/dovecot
log_path = %[1]s/dovecot.log
protocols =
ssl = no
passdb {
  driver = passwd-file
  args = %[1]s/passwd
}
service auth {
  unix_listener postfix {
    mode = 0666
  }
}
`

// StartSASL starts Dovecot in a Postfix instance's Options.Dir, and waits for
// its socket. passwords has lines of the form USER:{SCHEME}HASH. ctx only limits
// the wait, so the caller must call Stop when done.
func StartSASL(ctx context.Context, dir, passwords string) (*SASL, error) {
	config := filepath.Join(dir, "dovecot.conf")
	if err := errors.Join(
		os.WriteFile(config, fmt.Appendf(nil, dovecotTemplate, dir), 0o644),
		os.WriteFile(filepath.Join(dir, "passwd"), []byte(passwords), 0o644),
	); err != nil {
		return nil, err
	}

	cmd := exec.Command("/usr/sbin/dovecot", "-F", "-c", config)
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start Dovecot: %w", err)
	}
	s := &SASL{Socket: filepath.Join(dir, "dovecot", "postfix"), PID: cmd.Process.Pid, cmd: cmd, exited: make(chan struct{})}
	go func() { _ = cmd.Wait(); close(s.exited) }()

	for await.Sleep(ctx, 100*time.Millisecond) {
		select {
		case <-s.exited:
			return nil, errors.New("the Dovecot server exited during startup; check that it's version 2.3")
		default:
		}
		if _, err := os.Stat(s.Socket); err == nil {
			return s, nil
		}
	}
	s.Stop()
	return nil, fmt.Errorf("wait for Dovecot: %w", ctx.Err())
}

// Stop shuts Dovecot down and waits for it to exit.
func (s *SASL) Stop() {
	_ = s.cmd.Process.Signal(syscall.SIGTERM)
	<-s.exited
}
