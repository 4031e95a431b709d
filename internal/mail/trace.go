package mail

import (
	"bytes"
	"cmp"
	"fmt"
	"strings"
)

// Received returns the CRLF-terminated Received header (RFC 5321 §4.4) that
// records how a member got the message. Stored content is immutable, so the
// header is added on each delivery. It only names the recipient if there's
// exactly one, to avoid disclosing recipients to each other.
func (t Trace) Received(id ID, at Time, recipients []string) []byte {
	client := "[" + cleanWord(t.Address, "unknown") + "]"
	if t.Name != "" {
		client = cleanWord(t.Name, "") + " " + client
	}
	return t.received(fmt.Sprintf("from %s (%s)\r\n\t", cleanWord(t.Helo, "unknown"), client), id, at, recipients)
}

// AnonymousReceived is like [Trace.Received], but doesn't name the client, and
// stands in for all the earlier Received fields too. It repeats itself for each
// of t.Passes, so that a mail loop is still detected.
func (t Trace) AnonymousReceived(id ID, at Time, recipients []string) []byte {
	return bytes.Repeat(t.received("" /* from */, id, at, recipients), 1+t.Passes)
}

func (t Trace) received(from string, id ID, at Time, recipients []string) []byte {
	field := fmt.Appendf(nil, "Received: %sby %s with %s id %s", from, cleanWord(t.By, "localhost"), cleanWord(t.Protocol, "SMTP"), id)
	if len(recipients) == 1 {
		field = fmt.Appendf(field, "\r\n\tfor <%s>", recipients[0])
	}
	return fmt.Appendf(field, ";\r\n\t%s\r\n", at.HeaderDate())
}

// ClientAddress returns the client IP address to display and search by. It's
// the original client's address if an upstream server forwarded one, and the
// connecting client's otherwise.
func (t Trace) ClientAddress() string { return cmp.Or(t.Forwarded.Address, t.Address) }

// cleanWord strips characters that are significant in a Received header, so
// that a client can't use its HELO name to inject a line, comment or clause. It
// returns fallback if nothing is left.
func cleanWord(s, fallback string) string {
	s = s[:min(len(s), maxDomain)]
	s = strings.Map(func(r rune) rune {
		if r <= ' ' || r == 0x7f || strings.ContainsRune(`()<>;"\`, r) {
			return -1
		}
		return r
	}, s)
	return cmp.Or(s, fallback)
}
