package milter

import (
	"fmt"
	"io"
	"slices"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// A filter must see the changes of the filters before it: OpenDMARC believes the results that OpenDKIM
// has left in the header, and a signer must sign the footer that another filter has added. So this file
// collects a message while the client sends it (Write), shows it to one filter after the other (End),
// and returns the changed message, which the server stores (CopyMessage).

// message is the message that the filters currently check.
type message struct {
	id     string      // see Session.ID
	away   *mail.Reply // reply after a filter has failed; nil if all work
	result Result

	scanner    mail.FieldScanner
	size       int64 // bytes received
	headerSize int   // bytes of the received header that are in memory

	header   header
	isSigned bool // a filter has added a signature of the header
	body     span
	spool    spool
}

// Result describes what to do with a message that the filters have not refused.
type Result struct {
	Discarded     string // name of a filter that wants the message dropped: reply 250, and do not store it
	Quarantine    string // reason to put the message into quarantine; empty if there is none
	SenderChanged bool
	Sender        string             // new sender, if SenderChanged; empty for the null reverse-path
	Recipients    []RecipientChanges // of each filter, in the order of the filters
	Filtered      []string           // for each filter that has changed something, a description of its changes
}

// RecipientChanges are the recipients that one filter removes and adds.
type RecipientChanges struct {
	Filter         string
	Removed, Added []mail.Address
}

// Write collects the next part of the message. It implements io.Writer. The lines must end in CRLF.
func (s *Session) Write(data []byte) (int, error) {
	s.size += int64(len(data))
	err := s.askAll(func(p *peer) error {
		if p.filter.isTooLarge(s.size) {
			p.skipLarge()
			return nil
		}
		defer p.unlockConn()
		return p.lockConn() // the client is not idle, so other sessions must not take its connection
	})

	for rest := data; len(rest) > 0 && err == nil; {
		var kind mail.FieldPart
		var part []byte
		kind, part, rest = s.scanner.Next(rest)
		err = s.addPart(kind, part)
	}
	if err != nil {
		return 0, err
	}
	return len(data), nil
}

// addPart adds a part of the received message to its header or body.
func (m *message) addPart(kind mail.FieldPart, part []byte) error {
	switch kind {
	case mail.PartNone, mail.PartOmitted, mail.PartSeparator:
		return nil
	case mail.PartBody:
		return m.spool.extend(&m.body, part)
	case mail.PartField:
		m.header = append(m.header, field{name: newField(part).name})
	}
	f := &m.header[len(m.header)-1]
	n := min(len(part), fieldMax+1-len(f.text))
	f.text = append(f.text, part[:n]...)
	m.headerSize += n
	if m.headerSize > headerMax {
		return reply.FilterHeader.Reply()
	}
	return m.spool.extend(&f.overflow, part[n:])
}

// End shows the complete message to the filters, and returns their result. Before that, it adds the given
// fields at the top, each of which ends in CRLF.
func (s *Session) End(fields []string) (Result, error) {
	if s == nil {
		return Result{}, nil
	}
	if err := s.addPart(s.scanner.End()); err != nil {
		return Result{}, err
	}
	for i, text := range fields {
		s.header = slices.Insert(s.header, 1+i, newField([]byte(text)))
	}
	err := s.askAll(s.checkMessage)
	return s.result, err
}

// checkMessage sends the message to one filter, and applies the changes that the filter requests.
func (s *Session) checkMessage(p *peer) error {
	for _, f := range s.header {
		if f.name == "" { // our own Received field
			continue
		}
		if err := p.ask(cmdHeader, f.encode(p.wantsLeadingSpace()), nil); err != nil || p.done {
			return err
		}
	}

	macros := []string{"i", s.id}
	if err := p.ask(cmdEOH, nil, macros); err != nil || p.done {
		return err
	}
	if err := s.sendBody(p); err != nil || p.done {
		return err
	}

	changes := changeList{spool: &s.spool, bodyMax: s.size + growthMax}
	if err := p.askFinal(macros, changes.add); err != nil || p.discards {
		return err
	}
	if err := s.applyChanges(p, &changes); err != nil {
		return fmt.Errorf("%w: %w", errNotApplied, err)
	}
	return nil
}

// sendBody sends the body in pieces of the maximum size, because each piece costs a round trip.
func (s *Session) sendBody(p *peer) error {
	buffer := make([]byte, min(s.body.size, chunkMax))
	for sent := int64(0); sent < s.body.size && !p.done && !p.skipsBody; sent += chunkMax {
		piece := buffer[:min(s.body.size-sent, chunkMax)]
		if _, err := s.spool.ReadAt(piece, s.body.start+sent); err != nil {
			return fmt.Errorf("%w: read message: %w", errNotApplied, err)
		}
		if err := p.ask(cmdBody, piece, nil); err != nil {
			return err
		}
	}
	return nil
}

// CopyMessage writes the message with the changes of all filters to w. Call it after End.
//
// If a filter has signed the header, long fields are shortened as they were for the filter. Otherwise
// the signature would be invalid.
func (s *Session) CopyMessage(w io.Writer) error {
	for _, f := range s.header {
		if s.isSigned {
			f = field{text: f.shortened()}
		}
		if _, err := w.Write(f.text); err != nil {
			return err
		}
		if err := s.spool.copySpan(w, f.overflow); err != nil {
			return err
		}
	}
	if _, err := io.WriteString(w, "\r\n"); err != nil {
		return err
	}
	return s.spool.copySpan(w, s.body)
}
