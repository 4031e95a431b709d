// Package program runs other programs, and reports their failures in one form.
package program

import (
	"context"
	"fmt"
	"io"
	"os/exec"
	"strings"

	"mailraft/internal/system"
)

// Run runs a command with the given standard input, and returns its standard output, also after a failure.
// An error names the command, and contains its messages.
func Run(ctx context.Context, input string, words ...string) (string, error) {
	out, messages, err := Capture(ctx, strings.NewReader(input), words[0], words[1:]...)
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", strings.Join(words, " "), err, messages)
	}
	return out, err
}

// Capture runs a program, and returns its standard output and its messages. input may be nil.
func Capture(ctx context.Context, input io.Reader, name string, args ...string) (out, messages string, err error) {
	var stdout, stderr strings.Builder
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = input, &stdout, &stderr
	err = system.Run(cmd)
	return stdout.String(), strings.TrimSpace(stderr.String()), err
}
