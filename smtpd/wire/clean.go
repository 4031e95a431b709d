package wire

import (
	"bytes"
	"strings"
)

// Cleaner makes the content of a message safe to send to the next server. Servers disagree
// on whether a bare CR or LF (one outside a CRLF pair) ends a line. An attacker could use
// that to hide a second message, with a false end of the first one ("SMTP smuggling"). So a
// bare LF becomes CRLF, and a bare CR becomes a space, as in Postfix since 3.9. A bare CR must not
// become CRLF, because some old senders write CR CR LF, and an empty line would end the header.
// The input can be split at any byte.
//
// NUL becomes a space, too. It is not allowed in mail (RFC 5321 §2.3.8, RFC 6152 §3), and if
// the next server removes it, CRLF NUL "." CRLF becomes the end of the message there.
type Cleaner struct {
	pendingCR    bool         // the last byte was a CR, which is deferred until the next byte shows whether it is bare
	unterminated bool         // the text does not end in CRLF
	tmp          bytes.Buffer // output for a part that had to be changed
}

// corrections keeps CRLF, and replaces all other CR, LF and NUL.
var corrections = strings.NewReplacer("\r\n", "\r\n", "\n", "\r\n", "\r", " ", "\x00", " ")

// Add returns the next part of the clean text. It is valid until the next call.
func (c *Cleaner) Add(p []byte) []byte {
	if c.pendingCR {
		p = append([]byte("\r"), p...)
	}
	p, c.pendingCR = bytes.CutSuffix(p, []byte("\r"))
	if hasBare(p) { // a usual text needs no copy
		c.tmp.Reset()
		_, _ = corrections.WriteString(&c.tmp, string(p)) // a bytes.Buffer returns no error
		p = c.tmp.Bytes()
	}
	if len(p) > 0 {
		c.unterminated = !bytes.HasSuffix(p, crlf)
	}
	return p
}

// Finish returns the end of the text. If the message does not end in CRLF, this adds one:
// BDAT does not require it, but DATA cannot transmit a message without it.
func (c *Cleaner) Finish() []byte {
	switch {
	case c.pendingCR: // no LF has followed, so it is bare
		return []byte(" \r\n")
	case c.unterminated:
		return []byte("\r\n")
	}
	return nil
}

// hasBare reports whether p has NUL, or CR or LF outside a CRLF pair. p must not begin or
// end inside a pair.
func hasBare(p []byte) bool {
	if bytes.IndexByte(p, 0) >= 0 {
		return true
	}
	unpairedCRs := bytes.Count(p, []byte("\r"))
	for len(p) > 0 {
		i := bytes.IndexByte(p, '\n')
		if i < 0 {
			break
		}
		if i == 0 || p[i-1] != '\r' {
			return true
		}
		unpairedCRs--
		p = p[i+1:]
	}
	return unpairedCRs != 0
}
