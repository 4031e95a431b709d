package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"strings"

	"mailraft/admin/api"

	"github.com/urfave/cli/v2"
)

// The process's exit codes. Those from 64 up come from sysexits.h. Commands
// just return an error, and this file turns it into an exit code ([exitCode])
// and a message ([explainError]).
const (
	// Any failure not listed below.
	exitFailed = 1
	// The command line is invalid.
	exitUsage = 64
	// The named object doesn't exist.
	exitNotFound = 66
	// No member could be reached.
	exitUnreachable = 69
	// Too few members are up. Trying again later may work.
	exitNoQuorum = 75
	// Permission was denied, or a required confirmation is missing.
	exitNotAllowed = 77
	// The configuration is invalid or incomplete.
	exitConfig = 78
)

// exit is an error that carries an exit code. If err is nil, the command exits
// without printing a message.
type exit struct {
	code int
	err  error
}

func (e exit) Error() string {
	if e.err == nil {
		return ""
	}
	return e.err.Error()
}

func (e exit) Unwrap() error { return e.err }

func usageError(format string, a ...any) error {
	return exit{exitUsage, fmt.Errorf(format, a...)}
}

func configurationError(err error) error { return exit{exitConfig, err} }

// wrapUsageError turns a flag parsing error into a usage error that points to
// the command's help.
func wrapUsageError(c *cli.Context, err error, _ bool) error {
	return usageError("%w; see: %s --help", err, c.Command.HelpName)
}

// exitCodeForHTTP maps API status codes to exit codes. Any other status results
// in exitFailed.
var exitCodeForHTTP = map[int]int{
	http.StatusBadRequest:          exitUsage,
	http.StatusUnprocessableEntity: exitUsage,
	http.StatusNotFound:            exitNotFound,
	http.StatusForbidden:           exitNotAllowed,
	http.StatusServiceUnavailable:  exitNoQuorum,
}

// exitCode returns the exit code for a command that returned err.
func exitCode(err error) int {
	var explicit exit // not cli.ExitCoder, which would also match a failed child process
	var problem *api.Problem
	hostCode := hostExitCode(err)

	switch {
	case err == nil:
		return 0
	case errors.As(err, &explicit):
		return explicit.code
	case hostCode != 0:
		return hostCode
	case strings.HasPrefix(err.Error(), "Required flag"): // package cli doesn't export a type for this error
		return exitUsage
	case errors.As(err, &problem):
		return cmp.Or(exitCodeForHTTP[problem.Status], exitFailed)
	case errors.Is(err, fs.ErrPermission):
		return exitNotAllowed
	case errors.Is(err, api.ErrUnreachable):
		return exitUnreachable
	default:
		return exitFailed
	}
}

// explainError returns the message to print for err, with a hint if we have
// one. It returns "" if nothing should be printed.
func explainError(err error) string {
	switch {
	case err == nil:
		return ""
	// A member responded, so the hints below don't apply.
	case errors.As(err, new(*api.Problem)):
		return err.Error()
	// The user isn't allowed to open the member's socket.
	case errors.Is(err, fs.ErrPermission) && errors.Is(err, api.ErrUnreachable):
		return err.Error() + "\ntry sudo; users in the group " + api.MonitorGroup + " can run status and check without it"
	case errors.Is(err, api.ErrUnreachable):
		return err.Error() + "\n" +
			"if this host is a member, start it: systemctl start mailraft (or \"mailraft serve\" if you didn't install the " +
			"package); for a remote member, add --addr HOST:PORT; for a different socket path, set MAILRAFT_SOCKET"
	default:
		return err.Error()
	}
}
