package mail

import (
	"bytes"
	"regexp"
	"slices"
	"strings"
)

// This file splits a message into header fields and a body. Both the receiving
// code and the delivery code (see Overlay) use it, because they must agree on
// where each field starts and ends, even in a malformed header.
//
// Two things complicate the job. Input arrives in arbitrary chunks, so the
// start of a line may have to be buffered until we can tell what kind of line
// it is. And some programs put an mbox "From " line (with no colon) above the
// header, which has to be dropped without mistaking body text for one.

// FieldPart classifies a chunk of a message returned by FieldScanner.
type FieldPart uint8

const (
	PartNone      FieldPart = iota // there's no chunk to return yet
	PartField                      // the start of a header field
	PartMore                       // the rest of that field, including continuation lines
	PartOmitted                    // all or part of an omitted field, or an mbox "From " line
	PartSeparator                  // the blank line that ends the header
	PartBody                       // body text, possibly with no blank line before it
)

// FieldScanner incrementally splits a message into header fields and a body
// (RFC 5322 §2.1). Pass the input to Next in chunks of any size, then call End.
// It never buffers more than the first few hundred bytes of two lines. The zero
// value is ready to use.
type FieldScanner struct {
	Omit        []string // field names to report as PartOmitted; case-insensitive
	Unseparated bool     // set by the scanner if no blank line preceded the body

	lineStart    []byte    // buffered start of a line that can't be classified yet
	fromLine     []byte    // initial "From " line, held back until we know whether a field follows
	inLine       bool      // partway through a line that's already classified
	continuation FieldPart // kind to report for the rest of the current field; PartNone before the first field
	inBody       bool
}

// maxLineStart is the number of bytes examined to classify a line. A field's
// name and colon must fit within it.
const maxLineStart = 256

// Next returns the next chunk of the message, its kind, and the unconsumed
// remainder of p. Keep calling Next with the remainder until it's empty, even
// after PartNone, which only means that the consumed input was buffered. The
// chunk is only valid until the next call.
func (s *FieldScanner) Next(p []byte) (kind FieldPart, part, rest []byte) {
	if len(p) == 0 {
		return PartNone, nil, nil
	}
	if s.inBody {
		return PartBody, p, nil
	}

	line := p
	if i := bytes.IndexByte(p, '\n'); i >= 0 {
		line = p[:i+1]
	}
	if s.inLine {
		s.inLine = !endsLine(line)
		return s.continuation, line, p[len(line):]
	}
	if s.fromLine != nil {
		return s.flushFromLine(line, p)
	}

	// We're at the start of a line. If p doesn't hold enough of it to classify,
	// all of p fits in lineStart, so buffer it there.
	if len(s.lineStart) == 0 && (endsLine(line) || canClassify(line)) {
		kind, part = s.beginOrHoldLine(line)
		return kind, part, p[len(line):]
	}

	n := min(len(line), maxLineStart-len(s.lineStart))
	s.lineStart = append(s.lineStart, line[:n]...)
	line = s.lineStart
	if !endsLine(line) && !canClassify(line) {
		return PartNone, nil, nil
	}

	s.lineStart = s.lineStart[:0]
	kind, part = s.beginOrHoldLine(line)
	return kind, part, p[n:]
}

// beginOrHoldLine classifies and returns a new line, or holds it back in
// s.fromLine and returns PartNone.
//
// It only holds back a short, complete "From " line that comes before any field
// and doesn't end in the usual mbox date. Such a line could be an mbox
// separator ("From anna") or the start of a message with no header ("From now
// on, ..."), and only the next line will tell.
func (s *FieldScanner) beginOrHoldLine(line []byte) (FieldPart, []byte) {
	canHold := s.continuation == PartNone && endsLine(line) && len(line) <= maxLineStart
	if canHold && beginsWithFrom(line) && fieldNameLength(line) == 0 && !mboxLine.Match(line) {
		s.fromLine = bytes.Clone(line)
		return PartNone, nil
	}
	return s.beginLine(line), line
}

// flushFromLine returns the held-back "From " line once the line after it can
// be classified. The "From " line is omitted if a header field follows, and is
// body text otherwise.
//
// p is the input to Next, and line is p up to and including its first newline,
// if any. Unless more input is needed, we only peek at the next line: p is
// returned unconsumed, and if it's a field, the next call resumes from
// s.lineStart.
func (s *FieldScanner) flushFromLine(line, p []byte) (kind FieldPart, part, rest []byte) {
	next := slices.Concat(s.lineStart, line[:min(len(line), maxLineStart-len(s.lineStart))])
	switch {
	case !endsLine(next) && !canClassify(next):
		s.lineStart = next
		return PartNone, nil, nil
	case fieldNameLength(next) == 0:
		kind, part = s.End()
		return kind, part, p
	}
	part, s.fromLine = s.fromLine, nil
	return PartOmitted, part, p
}

func beginsWithFrom(line []byte) bool {
	return bytes.HasPrefix(bytes.TrimLeft(line, ">"), []byte("From "))
}

// End returns any chunk that's still buffered, or PartNone. Call it at the end
// of the message. flushFromLine also uses it to release the buffered text as
// the start of the body.
func (s *FieldScanner) End() (kind FieldPart, part []byte) {
	if s.fromLine != nil { // no field follows, so it's body text
		part = slices.Concat(s.fromLine, s.lineStart)
		s.fromLine, s.lineStart = nil, nil
		s.inBody, s.Unseparated = true, true
		return PartBody, part
	}
	if len(s.lineStart) == 0 {
		return PartNone, nil
	}
	part, s.lineStart = s.lineStart, nil
	return s.beginLine(part), part
}

// InHeader reports whether the scanner has yet to reach the end of the header.
func (s *FieldScanner) InHeader() bool { return !s.inBody }

// beginLine classifies a line from its first bytes and updates the scanner's state.
func (s *FieldScanner) beginLine(line []byte) FieldPart {
	name := line[:fieldNameLength(line)]
	switch {
	case s.continuation != PartNone && isBlank(line[0]): // continuation of a folded field
		s.inLine = !endsLine(line)
		return s.continuation
	case len(name) > 0:
		s.inLine = !endsLine(line)
		if slices.ContainsFunc(s.Omit, func(omit string) bool { return strings.EqualFold(omit, string(name)) }) {
			s.continuation = PartOmitted
			return PartOmitted
		}
		s.continuation = PartMore
		return PartField
	// An mbox line is only recognized before the first field. It must fit in
	// maxLineStart, or the result would depend on how the input was chunked.
	case s.continuation == PartNone && len(line) <= maxLineStart && mboxLine.Match(line):
		return PartOmitted
	}

	s.inBody = true // anything else ends the header
	if string(line) == "\r\n" || string(line) == "\n" {
		return PartSeparator
	}
	s.Unseparated = true
	return PartBody
}

// mboxLine matches an mbox "From " separator, which some programs send before
// the header:
//
//	From anna@example.org Mon Jan  5 09:30:00 2026
//
// We drop it because it would otherwise end the header, and mail clients would
// display the real fields as body text.
var mboxLine = regexp.MustCompile(`^>*From .* \w{3} \w{3} [ \d]\d \d\d:\d\d.* \d{4}\r?\n$`)

func endsLine(line []byte) bool { return len(line) > 0 && line[len(line)-1] == '\n' }

func isBlank(c byte) bool { return c == ' ' || c == '\t' }

// canClassify reports whether line, which may be incomplete, is long enough to
// classify.
func canClassify(line []byte) bool {
	if len(line) >= maxLineStart || isBlank(line[0]) {
		return true
	}
	if beginsWithFrom(line) {
		return false // mboxLine can only match a complete line
	}
	nameLength, rest := cutFieldName(line)
	// The first non-blank byte after the name settles it: the line is a field
	// only if that's a colon. The exception is a CR at the start of the line.
	// It may be the first half of the CRLF that ends the header, so we need one
	// more byte.
	return len(rest) > 0 && (rest[0] != '\r' || nameLength > 0)
}

// fieldNameLength returns the length of the field name at the start of line, or
// 0 if line doesn't start a field. Whitespace is allowed before the colon (RFC
// 5322 §4.5).
func fieldNameLength(line []byte) int {
	nameLength, rest := cutFieldName(line[:min(len(line), maxLineStart)])
	if len(rest) == 0 || rest[0] != ':' {
		return 0
	}
	return nameLength
}

// cutFieldName returns the number of leading bytes in line that are valid in a
// field name, and the remainder with leading spaces and tabs removed.
func cutFieldName(line []byte) (length int, rest []byte) {
	for length < len(line) && isNameByte(line[length]) {
		length++
	}
	return length, bytes.TrimLeft(line[length:], " \t")
}

func isNameByte(c byte) bool { return c > ' ' && c < 0x7f && c != ':' }
