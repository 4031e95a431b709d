// Package memberlog reads the log files of members started by package loopback,
// so that tests can report why a member exited.
package memberlog

import (
	"os"
	"strings"

	"mailraft/cmd/mailraft/loopback"
)

// LastLine returns the last line of m's log file, or the error text if the file
// can't be read.
func LastLine(m *loopback.Member) string {
	text, err := os.ReadFile(m.LogFile())
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	return lines[len(lines)-1]
}
