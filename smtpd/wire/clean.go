package wire

import "bytes"

// A Cleaner sanitizes message content to prevent SMTP smuggling. Servers
// disagree on whether a bare CR or LF (one outside a CRLF pair) ends a line, so
// an attacker could hide a second message behind a sequence that only the next
// server treats as the end of data. Cleaner makes these replacements:
//
//   - A bare LF becomes CRLF.
//   - Extra CRs before a line's end are dropped. Some senders write CR CR LF,
//     and anything left in their place would keep a blank line from ending a
//     header.
//   - Any other bare CR becomes a space, as in Postfix 3.9 and later.
//   - NUL, which isn't allowed in mail (RFC 5321 §2.3.8, RFC 6152 §3), becomes
//     a space. If the next server stripped it, CRLF NUL "." CRLF would end the
//     message.
//
// The zero value is ready to use. Pass the content to Add, split at any byte,
// then call Finish.
type Cleaner struct {
	pendingCRs   int    // trailing CRs, held back until we see whether LF follows
	unterminated bool   // the output so far doesn't end in CRLF
	buf          []byte // holds the output when the input has to be modified
}

// maxLineEndCRs is how many CRs can be part of a line's end. It limits what we
// hold back, so that a stream of CRs counts toward the size limit.
const maxLineEndCRs = 100

// Add sanitizes the next part of the content. The result may alias p, and is
// only valid until the next call.
func (c *Cleaner) Add(p []byte) []byte {
	if c.pendingCRs > 0 {
		p = append(bytes.Repeat([]byte("\r"), c.pendingCRs), p...)
	}
	p, c.pendingCRs = cutCRs(p)

	if needsCleaning(p) { // well-formed content isn't copied
		c.buf = c.buf[:0]
		for line := range bytes.Lines(p) {
			c.buf = appendCleanLine(c.buf, line)
		}
		p = c.buf
	}
	if len(p) > 0 {
		c.unterminated = !bytes.HasSuffix(p, crlf)
	}
	return p
}

// appendCleanLine appends the sanitized form of line, which may be incomplete, to out.
func appendCleanLine(out, line []byte) []byte {
	text, isComplete := bytes.CutSuffix(line, []byte("\n"))
	if isComplete {
		text, _ = cutCRs(text)
	}

	for _, b := range text {
		if b == '\r' || b == 0 {
			b = ' '
		}
		out = append(out, b)
	}
	if isComplete {
		out = append(out, crlf...)
	}
	return out
}

// cutCRs removes up to maxLineEndCRs trailing CRs from p, and returns their number.
func cutCRs(p []byte) (rest []byte, n int) {
	n = min(len(p)-len(bytes.TrimRight(p, "\r")), maxLineEndCRs)
	return p[:len(p)-n], n
}

// Finish returns any bytes that must be appended for the content to end in
// CRLF. BDAT doesn't require a final CRLF, but a message can't be relayed with
// DATA unless it has one.
func (c *Cleaner) Finish() []byte {
	switch {
	case c.pendingCRs > 0: // they turned out to be bare
		return append(bytes.Repeat([]byte(" "), c.pendingCRs), crlf...)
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
