package wire

import "bytes"

// dotDecoder removes dot-stuffing from a DATA message and detects where it ends
// (RFC 5321 §4.5.2). A line holding only a dot ends the message, so clients add
// ("stuff") an extra dot before any line that starts with one. The zero value
// is ready for the start of a message.
//
// Only CRLF "." CRLF ends a message. A bare LF, meaning one without a CR,
// doesn't count. However, clients that end lines with a bare LF also stuff the
// dots that follow, so we remove the first of two dots there too. A single dot
// after a bare LF is kept as content.
//
// If lenient is set, any line that holds only a dot ends the message, whether it
// and the line before it end in CRLF, a bare LF or CR CR LF.
type dotDecoder struct {
	lenient       bool
	sawLenientEnd bool // we've passed a dot that would have ended the message with lenient set
	midLine       bool // the next byte isn't at the start of a line
	afterBareLF   bool // the next byte follows a bare LF
}

var (
	crlf           = []byte("\r\n")
	lfDot          = []byte("\n.")
	endOfData      = []byte(".\r\n") // ends the message when preceded by CRLF
	longestDotLine = []byte(".\r\r\n")
)

// step decodes p up to the next line that starts with a dot. It returns the
// decoded text as a subslice of p, the number of bytes consumed, and whether
// the message has ended. If used is 0, more input is needed. text never ends in
// the middle of a CRLF pair.
func (d *dotDecoder) step(p []byte) (text []byte, used int, end bool) {
	start := 0
	startsWithDot := !d.midLine && len(p) > 0 && p[0] == '.'
	if startsWithDot {
		n := dotLineLength(p)
		switch {
		case n > 0 && d.lenient, n == len(endOfData) && !d.afterBareLF:
			return nil, n, true
		case n > 0:
			d.sawLenientEnd = true
		case bytes.HasPrefix(longestDotLine, p): // can't interpret the dot without the next byte
			return nil, 0, false
		}
		if !d.afterBareLF || p[1] == '.' {
			start = 1 // skip the stuffed dot
		}
	}

	stop := len(p)
	if i := bytes.Index(p[start:], lfDot); i >= 0 {
		stop = start + i + 1
	} else if stop > start && p[stop-1] == '\r' {
		stop-- // hold back the CR in case LF follows
	}
	if stop == start {
		return nil, 0, false
	}

	text = p[start:stop]
	d.midLine = text[len(text)-1] != '\n'
	d.afterBareLF = !d.midLine && !bytes.HasSuffix(text, crlf)
	return text, stop, false
}

// dotLineLength returns the length of p's first line if it holds only a dot, and 0 otherwise.
func dotLineLength(p []byte) int {
	for _, line := range [][]byte{endOfData, []byte(".\n"), longestDotLine} {
		if bytes.HasPrefix(p, line) {
			return len(line)
		}
	}
	return 0
}
