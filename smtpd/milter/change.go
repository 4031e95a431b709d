package milter

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"mailraft/internal/mail"
	"mailraft/smtpd/wire"
)

// At the end of a message, a mail filter can ask for changes: other recipients, another sender,
// edits of the header, a new body, or quarantine. This file collects these requests, and applies
// them when the filter has accepted the message. So a filter that fails halfway changes nothing.

// change is a packet with which a filter requests a change.
type change struct {
	code byte // such as rspAddRcpt
	data []byte
}

// Limits for one filter and one message, in bytes.
const (
	changesMax = 1 << 20  // all changes except a new body
	growthMax  = 64 << 20 // by which a new body may exceed the received message
	textMax    = 300      // a text that is stored with the message
)

// errNotApplied means that the work of a filter cannot be applied to one message. A sender may be able
// to provoke this. So the message is deferred whatever Config.WhenAway says, and the filter is not away.
var errNotApplied = errors.New("cannot apply the filter to this message")

var errTooManyChanges = fmt.Errorf("%w: the changes are too large", errNotApplied)

// isChange reports whether a packet requests a change.
func isChange(code byte) bool {
	switch code {
	case rspAddRcpt, rspAddRcptArgs, rspDeleteRcpt, rspChangeSender,
		rspAddHeader, rspInsertHeader, rspChangeHeader,
		rspQuarantine, rspReplaceBody:
		return true
	}
	return false
}

// changeList collects the changes that one filter requests.
type changeList struct {
	changes []change
	size    int // of their packets

	spool   *spool
	body    *span // the new body; nil if there is none
	bodyMax int64
	cleaner wire.Cleaner // a new body must be as safe for the next server as a received one
}

func (l *changeList) add(c change) error {
	l.size += packetHeadSize
	if c.code == rspReplaceBody {
		l.body = cmp.Or(l.body, &span{})
		if err := l.spool.extend(l.body, l.cleaner.Add(c.data)); err != nil {
			return fmt.Errorf("%w: %w", errNotApplied, err)
		}
	} else {
		l.changes = append(l.changes, c)
		l.size += len(c.data)
	}
	if l.size > changesMax || l.body != nil && l.body.size > l.bodyMax {
		return errTooManyChanges
	}
	return nil
}

// applyChanges applies the changes of the filter p. After an error, the message must not be accepted.
func (s *Session) applyChanges(p *peer, list *changeList) error {
	headerChanges := 0
	recipients := RecipientChanges{Filter: p.filter.Name()}
	var applied []string // descriptions for administrators
	for _, c := range list.changes {
		var err error
		text := cutString(c.data)
		switch c.code {
		case rspAddRcpt, rspAddRcptArgs:
			err = s.addRecipient(&recipients.Added, text)
			applied = append(applied, "recipient added: "+text)
		case rspDeleteRcpt:
			_ = s.addRecipient(&recipients.Removed, text) // no recipient has an invalid address
			applied = append(applied, "recipient removed: "+text)
		case rspChangeSender:
			err = s.changeSender(text)
			applied = append(applied, "sender changed to "+text)
		case rspQuarantine:
			s.result.Quarantine = cmp.Or(s.result.Quarantine, mail.CleanText(p.filter.Name()+": "+text, textMax))
			p.filter.countVerdict("quarantine")
			applied = append(applied, "quarantine")
		default:
			err = s.changeHeader(c, p.wantsLeadingSpace())
			headerChanges++
		}
		if err != nil {
			return err
		}
	}

	s.result.Recipients = append(s.result.Recipients, recipients)
	if headerChanges > 0 {
		applied = append(applied, fmt.Sprintf("header changes: %d", headerChanges))
	}

	if list.body != nil {
		if err := s.spool.extend(list.body, list.cleaner.Finish()); err != nil {
			return err
		}
		s.body = *list.body
		applied = append(applied, "body replaced")
	}

	if len(applied) > 0 {
		summary := mail.CleanText(p.filter.Name()+": "+strings.Join(applied, ", "), textMax)
		s.result.Filtered = append(s.result.Filtered, summary)
		p.filter.countVerdict("change")
	}
	return nil
}

// trimBrackets removes the angle brackets around an address, which some filters omit.
func trimBrackets(s string) string {
	return strings.TrimSuffix(strings.TrimPrefix(strings.TrimSpace(s), "<"), ">")
}

// parseMailbox parses an address that a filter has named. As in Postfix, the domain may be missing.
func (s *Session) parseMailbox(text string) (mail.Address, error) {
	text = trimBrackets(text)
	if !strings.Contains(text, "@") {
		text += "@" + s.client.DefaultDomain
	}
	return mail.ParseAddress(text)
}

// addRecipient adds the address in text to a list.
func (s *Session) addRecipient(list *[]mail.Address, text string) error {
	addr, err := s.parseMailbox(text)
	if err != nil {
		return fmt.Errorf("recipient %.100q: %w", text, err)
	}
	*list = append(*list, addr)
	return nil
}

func (s *Session) changeSender(text string) error {
	s.result.SenderChanged = true
	s.result.Sender = ""
	if trimBrackets(text) == "" {
		return nil
	}
	addr, err := s.parseMailbox(text)
	if err != nil {
		return fmt.Errorf("sender %.100q: %w", text, err)
	}
	s.result.Sender = addr.String()
	return nil
}
