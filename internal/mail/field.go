package mail

import (
	"bytes"
	"regexp"
	"slices"
	"strings"
)

// This file finds the fields in the header of a message. The code that receives a message and the code that
// delivers it (see Overlay) must agree on what a field is, even if the header is malformed.

// FieldPart is the kind of a part of a message, see FieldScanner.
type FieldPart uint8

// The kinds of parts.
const (
	PartNone      FieldPart = iota // more input is needed
	PartField                      // the beginning of a header field
	PartMore                       // more of that field: the rest of its line, or further lines
	PartOmitted                    // all or part of a field that is left out
	PartSeparator                  // the empty line after the header
	PartBody                       // the body, or text that ends the header without an empty line
)

// FieldScanner splits a message that arrives in pieces into header fields and body
// (RFC 5322 §2.1). It buffers at most the beginnings of two lines.
type FieldScanner struct {
	Omit        []string // names of fields to leave out, in upper or lower case
	Unseparated bool     // the body has begun without an empty line before it

	lineStart []byte    // beginning of a line whose kind is not known yet
	fromLine  []byte    // first line "From …", which is deferred until the next line shows whether a header follows
	inLine    bool      // within a line whose kind is known
	more      FieldPart // kind of further lines of the present field; PartNone before the first field
	inBody    bool
}

// lineStartMax is the part of a line in which the name of a field must end.
const lineStartMax = 256

// Next returns the first part of p and its kind. Call it again with the rest. PartNone means
// that more input is needed. The part is valid until the next call.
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
		return s.more, line, p[len(line):]
	}
	if s.fromLine != nil {
		return s.flushFromLine(line, p)
	}

	// A new line begins. If this piece has too little of it to tell its kind, collect it in lineStart.
	if len(s.lineStart) == 0 && (endsLine(line) || isDecided(line)) {
		kind, part = s.beginOrDefer(line)
		return kind, part, p[len(line):]
	}

	n := min(len(line), lineStartMax-len(s.lineStart))
	s.lineStart = append(s.lineStart, line[:n]...)
	line = s.lineStart
	if !endsLine(line) && !isDecided(line) {
		return PartNone, nil, nil
	}

	s.lineStart = s.lineStart[:0]
	kind, part = s.beginOrDefer(line)
	return kind, part, p[n:]
}

// beginOrDefer returns the kind of a line and the line, or PartNone if it defers the line. A first line "From …"
// without the usual date may be the separator of an mbox file, or the beginning of a text without a header.
func (s *FieldScanner) beginOrDefer(line []byte) (FieldPart, []byte) {
	isFirstLine := s.more == PartNone && endsLine(line) && len(line) <= lineStartMax
	if isFirstLine && beginsWithFrom(line) && fieldNameLength(line) == 0 && !mboxLine.Match(line) {
		s.fromLine = bytes.Clone(line)
		return PartNone, nil
	}
	return s.beginLine(line), line
}

// flushFromLine returns the line that was deferred, as soon as the next line is known. p begins with that line.
func (s *FieldScanner) flushFromLine(line, p []byte) (kind FieldPart, part, rest []byte) {
	next := slices.Concat(s.lineStart, line[:min(len(line), lineStartMax-len(s.lineStart))])
	switch {
	case !endsLine(next) && !isDecided(next):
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

// End returns the last part, which may have been buffered. Call it at the end of the message.
func (s *FieldScanner) End() (kind FieldPart, part []byte) {
	if s.fromLine != nil { // no field follows, so the line is text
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

// InHeader reports whether the header has not ended yet.
func (s *FieldScanner) InHeader() bool { return !s.inBody }

// beginLine returns the kind of a line from its beginning.
func (s *FieldScanner) beginLine(line []byte) FieldPart {
	name := line[:fieldNameLength(line)]
	switch {
	case s.more != PartNone && isBlank(line[0]): // a further line of a folded field
		s.inLine = !endsLine(line)
		return s.more
	case len(name) > 0:
		s.inLine = !endsLine(line)
		if slices.ContainsFunc(s.Omit, func(omit string) bool { return strings.EqualFold(omit, string(name)) }) {
			s.more = PartOmitted
			return PartOmitted
		}
		s.more = PartMore
		return PartField
	case s.more == PartNone && mboxLine.Match(line): // only above the first field
		return PartOmitted
	}

	s.inBody = true // any other line ends the header
	if string(line) == "\r\n" || string(line) == "\n" {
		return PartSeparator
	}
	s.Unseparated = true
	return PartBody
}

// mboxLine matches the line that separates messages in an mbox file. Some programs send
// this line above the header. It is left out, because it would end the header there, and mail
// programs would show the fields below it as text.
var mboxLine = regexp.MustCompile(`^>*From .* \w{3} \w{3} [ \d]\d \d\d:\d\d.* \d{4}\r?\n$`)

func endsLine(line []byte) bool { return len(line) > 0 && line[len(line)-1] == '\n' }

func isBlank(c byte) bool { return c == ' ' || c == '\t' }

// isDecided reports whether the beginning of a line is enough to know its kind.
func isDecided(line []byte) bool {
	if len(line) >= lineStartMax || isBlank(line[0]) {
		return true
	}
	if beginsWithFrom(line) {
		return false // mboxLine needs the whole line
	}
	name, rest := cutFieldName(line)
	// The byte after the name decides. Only a CR at the very beginning does not, because LF may follow.
	return len(rest) > 0 && (rest[0] != '\r' || name > 0)
}

// fieldNameLength returns the length of the field name at the beginning of a line, or 0 if the
// line does not begin a field. There may be spaces before the colon (RFC 5322 §4.5).
func fieldNameLength(line []byte) int {
	name, rest := cutFieldName(line[:min(len(line), lineStartMax)])
	if len(rest) == 0 || rest[0] != ':' {
		return 0
	}
	return name
}

// cutFieldName returns how many bytes at the beginning of a line may be a field name, and the rest without leading blanks.
func cutFieldName(line []byte) (length int, rest []byte) {
	for length < len(line) && isNameByte(line[length]) {
		length++
	}
	return length, bytes.TrimLeft(line[length:], " \t")
}

func isNameByte(c byte) bool { return c > ' ' && c < 0x7f && c != ':' }
