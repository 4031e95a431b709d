package mail

import (
	"cmp"
	"strings"
)

// Received returns the Received field (RFC 5321 §4.4), with CRLF, that records how a member got the message.
// The field is added at each delivery, because the stored message never changes. It names the recipient only
// if there is exactly one, because recipients must not learn about each other.
func (t Trace) Received(id ID, at Time, recipients []string) []byte {
	var b strings.Builder
	b.WriteString("Received: from ")
	b.WriteString(cleanWord(t.Helo, "unknown"))
	b.WriteString(" (")
	if t.Name != "" {
		b.WriteString(cleanWord(t.Name, ""))
		b.WriteByte(' ')
	}
	b.WriteString("[" + cleanWord(t.Address, "unknown") + "])\r\n\tby ")
	b.WriteString(cleanWord(t.By, "localhost"))
	b.WriteString(" with " + cleanWord(t.Protocol, "SMTP") + " id " + id.String())
	if len(recipients) == 1 {
		b.WriteString("\r\n\tfor <" + recipients[0] + ">")
	}
	b.WriteString(";\r\n\t" + at.HeaderDate() + "\r\n")
	return []byte(b.String())
}

// ClientAddress returns the client that searches find and show: the one that a server in front has seen, if there is one.
func (t Trace) ClientAddress() string { return cmp.Or(t.Forwarded.Address, t.Address) }

// cleanWord removes characters with a meaning in a Received field, so that a client cannot add a
// line, a comment or a clause with its HELO. If nothing is left, it returns fallback.
func cleanWord(s, fallback string) string {
	if len(s) > domainMax {
		s = s[:domainMax]
	}
	s = strings.Map(func(r rune) rune {
		if r <= ' ' || r == 0x7f || strings.ContainsRune(`()<>;"\`, r) {
			return -1
		}
		return r
	}, s)
	if s == "" {
		return fallback
	}
	return s
}
