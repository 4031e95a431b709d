package dovecot

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// Server is the Dovecot of this host. The zero value has its usual settings.
type Server struct {
	Config string // main configuration file; empty: Dovecot's default
	pool   *pool  // nil: each command starts a program
}

// mailboxScript does what doveadm cannot do: it reads and removes the marker of a used mailbox, and moves a damaged
// mailbox aside. Dovecot also runs it before each login and delivery. Its source is in the folder files.
const mailboxScript = "mailraft-mailbox"

// Command is a call of doveadm or of our script, on either server.
type Command struct {
	IsScript    bool
	Name, User  string // of a mail command, such as "mailbox status"; both are empty for other commands
	Args        []string
	DropsOutput bool
	UsesTunnel  bool // it is "doveadm sync", and gets the other server as its last argument
	// IsFrequent lets the command use a connection. It must be short and harmless to repeat, because it cannot be interrupted there.
	IsFrequent bool
	Columns    string // of the table that it prints, in their order; the output is JSON then
}

// Exit codes of doveadm.
const (
	exitIncomplete  = 2 // a synchronization may have left something over
	exitUnknownUser = 67
)

// Outcome is the result of a Command.
type Outcome struct {
	Output   []byte
	Failure  string // the program's messages; empty if it has succeeded
	ExitCode int
}

// Error returns the program's messages.
func (o *Outcome) Error() string { return o.Failure }

// unpack returns the output, and o itself as the error if the program has failed.
func (o *Outcome) unpack() ([]byte, error) {
	if o.Failure != "" {
		return o.Output, o
	}
	return o.Output, nil
}

// hasExitCode reports whether an error is that of a program that has ended with this code.
func hasExitCode(err error, code int) bool {
	var o *Outcome
	return errors.As(err, &o) && o.ExitCode == code
}

// Doveadm runs doveadm from PATH, and returns its standard output. An error contains doveadm's messages.
func (s Server) Doveadm(ctx context.Context, args ...string) ([]byte, error) {
	return s.execute(ctx, Command{Args: args}).unpack()
}

// execute runs a command on this host. The script needs s.Config.
func (s Server) execute(ctx context.Context, c Command) *Outcome {
	if c.IsFrequent && s.pool != nil {
		if o := s.pool.execute(ctx, c); o != nil {
			return o
		}
	}
	name, args := "doveadm", c.Args
	if c.Name != "" {
		args = slices.Concat(strings.Fields(c.Name), []string{"-u", c.User}, args)
	}
	if c.Columns != "" {
		args = append([]string{"-f", "json"}, args...)
	}
	if c.IsScript {
		name = filepath.Join(ownDir(s.Config), mailboxScript)
	} else if s.Config != "" {
		args = append([]string{"-c", s.Config}, args...)
	}
	var output, messages bytes.Buffer
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Stderr = &messages
	if !c.DropsOutput {
		cmd.Stdout = &output
	}
	// SIGTERM lets doveadm remove its lock files. It is killed if it does not end then.
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = 5 * time.Second
	err := cmd.Run()
	o := &Outcome{Output: output.Bytes(), ExitCode: cmd.ProcessState.ExitCode()}
	if err != nil || strings.Contains(messages.String(), "Error: ") { // doveadm can leave out users or mail without failing
		cause := cmp.Or(err, errors.New("exit status 0"))
		o.Failure = fmt.Sprintf("%s failed (%v): %s", filepath.Base(name), cause, strings.TrimSpace(messages.String()))
	}
	return o
}

// ownDir returns the directory of our files, beside the main configuration file.
func ownDir(config string) string { return filepath.Join(filepath.Dir(config), "mailraft") }
