// Package program runs other programs, and reports their failures in one form.
package program

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
)

// Run runs a command with the given standard input, and returns its standard output, also after a failure.
// An error names the command, and contains its messages.
func Run(ctx context.Context, input string, words ...string) (string, error) {
	var messages strings.Builder
	cmd := exec.CommandContext(ctx, words[0], words[1:]...)
	cmd.Stdin, cmd.Stderr = strings.NewReader(input), &messages
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", strings.Join(words, " "), err, strings.TrimSpace(messages.String()))
	}
	return string(out), err
}
