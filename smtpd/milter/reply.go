package milter

import (
	"strconv"
	"strings"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// A mail filter that rejects a message can choose the SMTP reply that the client gets. The text
// comes from another program, and may quote the message. So this file reduces it to one safe
// line, which can neither forge further replies nor disturb a log.

// replyMax limits the text of a filter's reply, in bytes, so that it fits on one line.
const replyMax = 400

// parseReply parses the SMTP reply that a filter has chosen: three digits, and a text
// of one or more lines, in which libmilter doubles each percent sign. It returns nil
// if the code is not 4xx or 5xx.
func parseReply(data []byte) *mail.Reply {
	text := strings.TrimSuffix(string(data), "\x00")
	if len(text) < 3 {
		return nil
	}
	code, err := strconv.Atoi(text[:3])
	if err != nil || code < 400 || code > 599 {
		return nil
	}

	enhanced := text[:1] + ".7.1" // unless the filter names a code: refused by policy (RFC 3463)
	var lines []string
	for i, line := range strings.FieldsFunc(text, func(c rune) bool { return c == '\r' || c == '\n' }) {
		if rest, ok := strings.CutPrefix(line, text[:3]); ok {
			line = strings.TrimLeft(rest, "- ")
		}
		status, rest, found := mail.CutEnhanced(code, line)
		if found && i == 0 {
			enhanced = status
		}
		lines = append(lines, rest)
	}

	words := mail.CleanText(strings.ReplaceAll(strings.Join(lines, " "), "%%", "%"), replyMax)
	switch {
	case words != "":
		return reply.FromFilter(code, enhanced, words)
	case code < 500:
		return reply.FilterTempfail.Reply()
	}
	return reply.FilterReject.Reply()
}
