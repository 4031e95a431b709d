package milter

import (
	"strconv"
	"strings"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// A filter can supply its own SMTP reply when it rejects a message. That text
// comes from another program and may quote the message, so we reduce it to a
// single sanitized line that can't inject extra replies or corrupt a log.

// maxReply is the maximum length of a filter's reply text, in bytes. It keeps
// the reply within one SMTP line.
const maxReply = 400

// parseReply parses a filter's custom SMTP reply, which is a three-digit code
// followed by one or more lines of text. For example,
//
//	550-5.7.1 Spam detected,
//	550 5.7.1 100%% sure
//
// becomes "550 5.7.1 Spam detected, 100% sure". Percent signs are doubled by
// libmilter's convention. If there's no text, parseReply returns our standard
// rejection or deferral. It returns nil unless the code is 4xx or 5xx.
func parseReply(data []byte) *mail.Reply {
	text := strings.TrimSuffix(string(data), "\x00")
	if len(text) < 3 {
		return nil
	}
	code, err := strconv.Atoi(text[:3])
	if err != nil || code < 400 || code > 599 {
		return nil
	}

	enhanced := text[:1] + ".7.1" // default enhanced status code: rejected by policy (RFC 3463)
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

	words := mail.CleanText(strings.ReplaceAll(strings.Join(lines, " "), "%%", "%"), maxReply)
	switch {
	case words != "":
		return reply.FromFilter(code, enhanced, words)
	case code < 500:
		return reply.FilterTempfail.Reply()
	}
	return reply.FilterReject.Reply()
}
