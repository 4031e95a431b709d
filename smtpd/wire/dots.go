package wire

import "bytes"

// dots finds the end of a message sent by DATA, and removes the dots that the client has
// added for transparency (RFC 5321 §4.5.2).
//
// Only CRLF "." CRLF ends a message. But clients that send a bare LF also add a dot after it,
// so the first of two dots is removed there, too.
type dots struct {
	midLine     bool // the next byte does not begin a line
	afterBareLF bool // the line before the next byte ended in an LF without CR
}

var (
	crlf    = []byte("\r\n")
	lfDot   = []byte("\n.")
	endLine = []byte(".\r\n") // ends the message if it follows CRLF
)

// step reads p, the unread input, up to the next line that begins with a dot. It returns the
// text without a copy, the number of bytes that it has read, and whether this was the end of
// the message. If used is 0, it needs more input. A text never ends between CR and LF.
func (d *dots) step(p []byte) (text []byte, used int, end bool) {
	start := 0
	startsWithDot := !d.midLine && len(p) > 0 && p[0] == '.'
	if startsWithDot {
		mayBecomeEnd := !d.afterBareLF && string(p) == ".\r"
		switch {
		case !d.afterBareLF && bytes.HasPrefix(p, endLine):
			return nil, len(endLine), true
		case len(p) == 1 || mayBecomeEnd: // the next byte decides what the dot means
			return nil, 0, false
		}
		if !d.afterBareLF || p[1] == '.' {
			start = 1 // the client has added this dot
		}
	}

	stop := len(p)
	if i := bytes.Index(p[start:], lfDot); i >= 0 {
		stop = start + i + 1
	} else if stop > start && p[stop-1] == '\r' {
		stop-- // an LF may follow
	}
	if stop == start {
		return nil, 0, false
	}

	text = p[start:stop]
	d.midLine = text[len(text)-1] != '\n'
	d.afterBareLF = !d.midLine && !bytes.HasSuffix(text, crlf)
	return text, stop, false
}
