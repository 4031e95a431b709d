package dovecot

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"mailraft/internal/mail"
)

// Server runs doveadm, the administration tool of Dovecot. This package reads and changes mail only
// through that tool, so it works with every mail format. The zero value is the server of this host
// with its usual settings.
type Server struct {
	Config string // main configuration file of the Dovecot on this host; empty: Dovecot's default
}

// Doveadm runs doveadm from PATH, and returns its standard output. An error contains doveadm's messages.
func (s Server) Doveadm(ctx context.Context, args ...string) ([]byte, error) {
	if s.Config != "" {
		args = append([]string{"-c", s.Config}, args...)
	}
	var messages bytes.Buffer
	cmd := exec.CommandContext(ctx, "doveadm", args...)
	cmd.Stderr = &messages
	// SIGTERM lets doveadm remove its lock files. It is killed if it does not end then.
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = 5 * time.Second
	out, err := cmd.Output()
	if err == nil && strings.Contains(messages.String(), "Error: ") {
		err = errors.New("exit status 0") // doveadm can leave out users or mail without failing
	}
	if err != nil {
		return out, fmt.Errorf("doveadm failed (%w): %s", err, strings.TrimSpace(messages.String()))
	}
	return out, nil
}

// findExpungedFolder returns the full name of the folder in which deleted mail is kept for some days:
// mail.ExpungedFolder with the prefix of the namespace that has INBOX.
func (s Server) findExpungedFolder(ctx context.Context) (string, error) {
	_, config, err := s.findInstallation(ctx)
	if err != nil {
		return "", err
	}
	all, err := readSettings(ctx, config)
	if err != nil {
		return "", err
	}
	if inbox, exists := all.findWith("namespace*/inbox", "yes"); exists {
		return all.get("imap", inbox.sections[0]+"/prefix") + mail.ExpungedFolder, nil
	}
	return mail.ExpungedFolder, nil
}
