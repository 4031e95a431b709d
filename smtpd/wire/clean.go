package wire

import "bytes"

// Cleaner makes the content of a message safe to send to the next server. Servers disagree
// on whether a bare CR or LF (one outside a CRLF pair) ends a line. An attacker could use
// that to hide a second message, with a false end of the first one ("SMTP smuggling"). So a
// bare LF becomes CRLF, and a bare CR becomes a space. The input can be split at any byte.
//
// NUL becomes a space, too. It is not allowed in mail (RFC 5321 §2.3.8, RFC 6152 §3), and if
// the next server removes it, CRLF NUL "." CRLF becomes the end of the message there.
type Cleaner struct {
	policy       Bare   // tells Message whether to reject a text that had to be changed
	bare         bool   // the text has NUL, or a bare CR or LF
	pendingCR    bool   // the last byte was a CR, which is deferred until the next byte shows whether it is bare
	unterminated bool   // the text does not end in CRLF
	tmp          []byte // output for a part that had to be changed
}

// Add returns the next part of the clean text. It is valid until the next call.
func (c *Cleaner) Add(p []byte) []byte {
	if len(p) == 0 {
		return p
	}
	if !c.pendingCR {
		whole, endsInCR := bytes.CutSuffix(p, []byte("\r"))
		if !hasBare(whole) { // the usual case, which needs no copy
			c.pendingCR = endsInCR
			return c.noteEnd(whole)
		}
	}
	c.tmp = c.tmp[:0]
	for _, b := range p {
		c.addByte(b)
	}
	return c.noteEnd(c.tmp)
}

func (c *Cleaner) addByte(b byte) {
	if c.pendingCR {
		c.pendingCR = false
		if b == '\n' {
			c.tmp = append(c.tmp, '\r', '\n')
			return
		}
		c.addLoneCR()
	}
	switch b {
	case '\r':
		c.pendingCR = true
	case '\n':
		c.bare = true
		c.tmp = append(c.tmp, '\r', '\n')
	case 0:
		c.bare = true
		c.tmp = append(c.tmp, ' ')
	default:
		c.tmp = append(c.tmp, b)
	}
}

func (c *Cleaner) addLoneCR() {
	c.bare = true
	c.tmp = append(c.tmp, ' ')
}

// noteEnd records whether the text ends in CRLF, and returns it.
func (c *Cleaner) noteEnd(p []byte) []byte {
	if len(p) > 0 {
		c.unterminated = !bytes.HasSuffix(p, crlf)
	}
	return p
}

// Finish returns the end of the text. If the message does not end in CRLF, this adds one:
// BDAT does not require it, but DATA cannot transmit a message without it.
func (c *Cleaner) Finish() []byte {
	c.tmp = c.tmp[:0]
	if c.pendingCR {
		c.pendingCR = false
		c.addLoneCR()
		c.unterminated = true
	}
	if c.unterminated {
		c.unterminated = false
		c.tmp = append(c.tmp, '\r', '\n')
	}
	return c.tmp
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
