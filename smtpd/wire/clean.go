package wire

import (
	"bytes"
	"strings"
)

// A Cleaner sanitizes message content to prevent SMTP smuggling. Servers
// disagree on whether a bare CR or LF (one outside a CRLF pair) ends a line, so
// an attacker could hide a second message behind a sequence that only the next
// server treats as the end of data. Cleaner makes these replacements:
//
//   - A bare LF becomes CRLF.
//   - A bare CR becomes a space, as in Postfix 3.9 and later. CRLF would be
//     unsafe here: some old senders write CR CR LF, and the resulting blank
//     line would end the header.
//   - NUL, which isn't allowed in mail (RFC 5321 §2.3.8, RFC 6152 §3), becomes
//     a space. If the next server stripped it, CRLF NUL "." CRLF would end the
//     message.
//
// The zero value is ready to use. Pass the content to Add, split at any byte,
// then call Finish.
type Cleaner struct {
	pendingCR    bool         // a trailing CR is being held back until we see whether LF follows
	unterminated bool         // the output so far doesn't end in CRLF
	buf          bytes.Buffer // holds the output when the input has to be modified
}

// bareReplacer replaces bare CR, bare LF and NUL. CRLF is listed first so that
// it's left intact.
var bareReplacer = strings.NewReplacer("\r\n", "\r\n", "\n", "\r\n", "\r", " ", "\x00", " ")

// Add sanitizes the next part of the content. The result may alias p, and is
// only valid until the next call.
func (c *Cleaner) Add(p []byte) []byte {
	if c.pendingCR {
		p = append([]byte("\r"), p...)
	}
	p, c.pendingCR = bytes.CutSuffix(p, []byte("\r"))
	if needsCleaning(p) { // well-formed content isn't copied
		c.buf.Reset()
		_, _ = bareReplacer.WriteString(&c.buf, string(p)) // writing to a bytes.Buffer can't fail
		p = c.buf.Bytes()
	}
	if len(p) > 0 {
		c.unterminated = !bytes.HasSuffix(p, crlf)
	}
	return p
}

// Finish returns any bytes that must be appended for the content to end in
// CRLF. BDAT doesn't require a final CRLF, but a message can't be relayed with
// DATA unless it has one.
func (c *Cleaner) Finish() []byte {
	switch {
	case c.pendingCR: // the held-back CR turned out to be bare
		return []byte(" \r\n")
	case c.unterminated:
		return []byte("\r\n")
	}
	return nil
}

// needsCleaning reports whether p contains a bare CR, bare LF or NUL. p must
// not start or end in the middle of a CRLF pair.
func needsCleaning(p []byte) bool {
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
