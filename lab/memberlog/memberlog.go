// Package memberlog reads the log of a member that package loopback has started.
package memberlog

import (
	"os"
	"strings"

	"mailraft/cmd/mailraft/loopback"
)

// LastLine returns the last line of the member's log.
func LastLine(m *loopback.Member) string {
	text, err := os.ReadFile(m.LogFile())
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	return lines[len(lines)-1]
}
