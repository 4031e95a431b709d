package mail

import (
	"cmp"
	"fmt"
	"strings"
)

// Received returns the Received field (RFC 5321 §4.4), with CRLF, that records how a member got the message.
// The field is added at each delivery, because the stored message never changes. It names the recipient only
// if there is exactly one, because recipients must not learn about each other.
func (t Trace) Received(id ID, at Time, recipients []string) []byte {
	client := "[" + cleanWord(t.Address, "unknown") + "]"
	if t.Name != "" {
		client = cleanWord(t.Name, "") + " " + client
	}
	field := fmt.Appendf(nil, "Received: from %s (%s)\r\n\tby %s with %s id %s",
		cleanWord(t.Helo, "unknown"), client, cleanWord(t.By, "localhost"), cleanWord(t.Protocol, "SMTP"), id)
	if len(recipients) == 1 {
		field = fmt.Appendf(field, "\r\n\tfor <%s>", recipients[0])
	}
	return fmt.Appendf(field, ";\r\n\t%s\r\n", at.HeaderDate())
}

// ClientAddress returns the client that searches find and show: the one that a server in front has seen, if there is one.
func (t Trace) ClientAddress() string { return cmp.Or(t.Forwarded.Address, t.Address) }

// cleanWord removes characters with a meaning in a Received field, so that a client cannot add a
// line, a comment or a clause with its HELO. If nothing is left, it returns fallback.
func cleanWord(s, fallback string) string {
	s = s[:min(len(s), domainMax)]
	s = strings.Map(func(r rune) rune {
		if r <= ' ' || r == 0x7f || strings.ContainsRune(`()<>;"\`, r) {
			return -1
		}
		return r
	}, s)
	return cmp.Or(s, fallback)
}
