package doveadm

import (
	"regexp"
	"strings"
)

// logLevel captures the level of a line that the doveadm program has logged,
// such as "doveadm(ann)<71><Zm9v>: Info: copy from INBOX: msgid=<Error: 1>".
//
// Sites can change the prefix (mail_log_prefix), so we take it to end at the
// first level that isn't in parentheses, as the username is. The rest of the
// line may come from a sender. It can't start a new line, because Dovecot
// replaces the control characters in the headers that it logs.
var logLevel = regexp.MustCompile(`^(?:\([^)]*\)|.)*?(Debug|Info|Warning|Error|Fatal|Panic): `)

// parseLog splits up the doveadm program's standard error. problems is the text
// to report if the command has failed. It omits informational lines, which can
// bury the cause, or quote a header that imitates one.
func parseLog(log string) (problems string, errorLines []string) {
	var kept strings.Builder
	for line := range strings.Lines(log) {
		if match := logLevel.FindStringSubmatch(line); match != nil {
			switch match[1] {
			case "Debug", "Info":
				continue
			case "Error", "Fatal", "Panic":
				errorLines = append(errorLines, line)
			}
		}
		kept.WriteString(line)
	}
	return strings.TrimSpace(kept.String()), errorLines
}
