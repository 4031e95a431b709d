// Package program runs external commands and reports their failures in a
// consistent format. It also has helpers for querying systemd units.
package program

import (
	"context"
	"fmt"
	"io"
	"os/exec"
	"strings"
	"time"

	"mailraft/internal/system"
)

// Run runs the command line argv with the given standard input. It returns the
// standard output even if the command fails, in which case the error includes
// the command line and its standard error.
func Run(ctx context.Context, input string, argv ...string) (string, error) {
	out, errOut, err := Capture(ctx, strings.NewReader(input), argv[0], argv[1:]...)
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", strings.Join(argv, " "), err, errOut)
	}
	return out, err
}

// waitDelay is how long we wait for a program's output to be closed once it has
// exited or been killed. Its children may keep the pipes open indefinitely.
// Running out of time is an error, because the output may be incomplete.
const waitDelay = 5 * time.Second

// Capture runs a program and returns its standard output and its standard
// error, the latter with surrounding whitespace trimmed. input may be nil.
func Capture(ctx context.Context, input io.Reader, name string, args ...string) (out, errOut string, err error) {
	var stdout, stderr strings.Builder
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = input, &stdout, &stderr
	cmd.WaitDelay = waitDelay
	err = system.Run(cmd)
	return stdout.String(), strings.TrimSpace(stderr.String()), err
}
