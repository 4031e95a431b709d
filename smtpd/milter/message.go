package milter

import (
	"bytes"
	"strings"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// This file passes the content of a message to the mail filters while the client sends it. The
// SMTP server writes arbitrary pieces, but the milter protocol wants each header field in its
// own packet, then the end of the header, then the body in chunks. Only one field or one chunk
// is buffered, so memory does not depend on the size of the message.

// Limits of the header that filters get, in bytes. Longer fields are shortened, because
// libmilter closes the connection after a packet above 64 KiB. Postfix shortens them, too.
const (
	fieldMax  = 60 << 10
	headerMax = 256 << 10
)

// message is the message that the filters currently check.
type message struct {
	id          string      // see Session.ID
	discardedBy string      // filter that wants the message to be discarded
	quarantine  string      // reason for the quarantine; empty if there is none
	away        *mail.Reply // reply after a filter has failed; nil if all work

	scanner     mail.FieldScanner
	field       []byte          // current header field, not sent yet, up to fieldMax
	fieldSize   int             // its size as received
	fields      []receivedField // sent
	headerSize  int             // without the parts of fields that were left out
	headerEnded bool            // the filters know that the header is complete
	body        []byte          // not sent yet
	size        int64           // bytes written so far

	result Result
	edited *editedHeader // nil if no filter has changed the header
}

// receivedField is a header field of the message as it was received.
type receivedField struct {
	name string
	size int // in bytes, with the line end
	cut  int // bytes that the filters got, without the line end; 0 if they got the whole field
}

// isDone reports whether all filters have decided or were skipped, so that none needs more of
// the message.
func (s *Session) isDone() bool {
	for _, p := range s.peers {
		if !p.done {
			return false
		}
	}
	return true
}

// Write sends the next part of the message to the filters. It implements io.Writer.
func (s *Session) Write(data []byte) (int, error) {
	n := len(data)
	if s == nil || s.isDone() {
		return n, nil
	}
	s.size += int64(n)
	for _, p := range s.peers {
		if !p.done && p.filter.isTooLarge(s.size) {
			p.skipLarge()
		}
	}
	for len(data) > 0 {
		kind, part, rest := s.scanner.Next(data)
		if err := s.addPart(kind, part); err != nil {
			return 0, err
		}
		data = rest
	}
	return n, nil
}

// addPart adds a part of the message. Header fields and pieces of the body are sent
// to the filters as soon as they are complete.
func (s *Session) addPart(kind mail.FieldPart, part []byte) error {
	switch kind {
	case mail.PartNone, mail.PartOmitted:
		return nil
	case mail.PartField:
		if err := s.sendField(); err != nil {
			return err
		}
		return s.addToField(part)
	case mail.PartMore:
		return s.addToField(part)
	}
	if !s.headerEnded {
		if err := s.sendHeaderEnd(); err != nil {
			return err
		}
	}
	if kind == mail.PartSeparator {
		return nil
	}
	return s.addToBody(part)
}

func (s *Session) addToField(part []byte) error {
	s.fieldSize += len(part)
	part = part[:min(len(part), fieldMax-len(s.field))]
	s.field = append(s.field, part...)
	s.headerSize += len(part)
	if s.headerSize > headerMax {
		return reply.FilterHeader.Reply()
	}
	return nil
}

// sendField sends the current header field to the filters, if there is one. The
// protocol separates the lines of a field by LF, not CRLF.
func (s *Session) sendField() error {
	if len(s.field) == 0 {
		return nil
	}
	cut := 0
	if s.fieldSize > len(s.field) {
		s.field = shortenField(s.field)
		cut = len(s.field)
	}
	name, value, _ := bytes.Cut(s.field, []byte(":"))
	f := receivedField{name: string(bytes.TrimRight(name, " \t")), size: s.fieldSize, cut: cut}
	s.fields = append(s.fields, f)
	text := strings.ReplaceAll(strings.TrimRight(string(value), "\r\n"), "\r\n", "\n")
	s.field, s.fieldSize = s.field[:0], 0
	return s.askAll(func(p *peer) error {
		if p.wantsLeadingSpace() {
			return p.ask(cmdHeader, encodeStrings(f.name, text), nil)
		}
		return p.ask(cmdHeader, encodeStrings(f.name, strings.TrimPrefix(text, " ")), nil)
	})
}

// shortenField removes the last line of a field, which is incomplete. It keeps a part of the
// line if the line is most of the field.
func shortenField(field []byte) []byte {
	if end := bytes.LastIndex(field, []byte("\r\n")); end > len(field)/2 {
		return field[:end]
	}
	return bytes.TrimRight(field, " \t\r\n")
}

func (s *Session) sendHeaderEnd() error {
	if err := s.sendField(); err != nil {
		return err
	}
	s.headerEnded = true
	s.field = nil
	return s.askAll(func(p *peer) error { return p.ask(cmdEOH, nil, []string{"i", s.id}) })
}

// addToBody collects the body into pieces of the maximum size, because each piece
// costs a round trip to each filter.
func (s *Session) addToBody(data []byte) error {
	for len(data) > 0 {
		n := min(len(data), chunkMax-len(s.body))
		s.body = append(s.body, data[:n]...)
		data = data[n:]
		if len(s.body) == chunkMax {
			if err := s.sendBody(); err != nil {
				return err
			}
		}
	}
	return nil
}

// sendBody sends the collected piece of the body to the filters.
func (s *Session) sendBody() error {
	piece := s.body
	s.body = s.body[:0]
	if len(piece) == 0 {
		return nil
	}
	return s.askAll(func(p *peer) error {
		if p.skipsBody {
			return nil
		}
		return p.ask(cmdBody, piece, nil)
	})
}

// Result describes what to do with a message that the filters have not refused.
type Result struct {
	Discarded     string // name of a filter that wants the message dropped: reply 250, and do not store it
	Quarantine    string // reason to put the message into quarantine; empty if there is none
	SenderChanged bool
	Sender        string            // new sender, if SenderChanged; empty for the null reverse-path
	Recipients    []RecipientChange // in the order of the requests
	Overlay       *mail.Overlay     // changes of the header; nil if there are none
	Filtered      []string          // for each filter that has changed something, a description of its changes
}

// RecipientChange is a recipient that a filter adds or removes.
type RecipientChange struct {
	Filter string
	Remove bool
	Addr   mail.Address
}

// End tells the filters that the message is complete, and returns their result.
func (s *Session) End() (Result, error) {
	if s == nil {
		return Result{}, nil
	}
	if !s.isDone() {
		if err := s.finishMessage(); err != nil {
			return Result{}, err
		}
	}
	s.body = nil
	r := s.result
	r.Discarded, r.Quarantine = s.discardedBy, s.quarantine
	if s.edited != nil {
		r.Overlay = s.edited.overlay()
	}
	return r, nil
}

// finishMessage sends the rest of the message and its end, and collects the changes
// that the filters request.
func (s *Session) finishMessage() error {
	if err := s.addPart(s.scanner.End()); err != nil {
		return err
	}
	if !s.headerEnded {
		if err := s.sendHeaderEnd(); err != nil {
			return err
		}
	}
	if err := s.sendBody(); err != nil {
		return err
	}
	return s.askAll(func(p *peer) error {
		changes, err := p.askFinal([]string{"i", s.id})
		if err != nil {
			return err
		}
		if p.discards {
			return nil
		}
		return s.applyChanges(p, changes)
	})
}
