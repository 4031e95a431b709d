package milter

import (
	"fmt"
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// At the end of a message, a mail filter can ask for changes: other recipients, another sender,
// edits of the header, or quarantine. This file checks these requests and collects them in the
// Result, from which the SMTP server changes the message before it stores it.

// change is a packet with which a filter requests a change.
type change struct {
	code byte // such as rspAddRcpt
	data []byte
}

// changesMax limits the changes that one filter may request for a message, in bytes.
const changesMax = 256 << 10

// textMax limits the texts of a filter that are stored with the message, in bytes.
const textMax = 300

// isChange reports whether a packet requests a change, supported or not.
func isChange(code byte) bool {
	switch code {
	case rspAddRcpt, rspAddRcptArgs, rspDeleteRcpt, rspChangeSender,
		rspAddHeader, rspInsertHeader, rspChangeHeader,
		rspQuarantine, rspReplaceBody:
		return true
	}
	return false
}

// applyChanges adds the changes of the filter p to the result. If one of the changes is
// invalid, it applies none and returns an error. The filter then counts as failed,
// because it has not approved the message with only a part of its changes.
func (s *Session) applyChanges(p *peer, changes []change) error {
	if len(changes) == 0 {
		return nil
	}
	// Work on copies, which are dropped after an error.
	result := s.result
	quarantine := s.quarantine
	edited := s.edited.clone(s.fields)
	headerChanges := 0
	var applied []string // descriptions for administrators
	for _, c := range changes {
		var err error
		text := cutString(c.data)
		switch c.code {
		case rspAddRcpt, rspAddRcptArgs:
			err = result.addRecipient(p, text)
			applied = append(applied, "recipient added: "+text)
		case rspDeleteRcpt:
			result.removeRecipient(p, text)
			applied = append(applied, "recipient removed: "+text)
		case rspChangeSender:
			err = result.changeSender(text)
			applied = append(applied, "sender changed to "+text)
		case rspQuarantine:
			if quarantine == "" {
				quarantine = mail.CleanText(p.filter.Name()+": "+text, textMax)
			}
			applied = append(applied, "quarantine")
		case rspAddHeader, rspInsertHeader, rspChangeHeader:
			err = edited.apply(p, c)
			headerChanges++
		default:
			err = fmt.Errorf("change %q is not supported: %w", c.code, errProtocol)
		}
		if err != nil {
			return err
		}
	}
	if headerChanges > 0 {
		if err := edited.overlay().Check(); err != nil {
			return err
		}
		s.edited = edited
		applied = append(applied, fmt.Sprintf("header changes: %d", headerChanges))
	}
	summary := mail.CleanText(p.filter.Name()+": "+strings.Join(applied, ", "), textMax)
	result.Filtered = append(result.Filtered, summary)
	s.result = result
	if s.quarantine != quarantine {
		s.quarantine = quarantine
		p.filter.countVerdict("quarantine")
	}
	p.filter.countVerdict("change")
	return nil
}

// trimBrackets removes the angle brackets around an address, which some filters omit.
func trimBrackets(s string) string {
	return strings.TrimSuffix(strings.TrimPrefix(strings.TrimSpace(s), "<"), ">")
}

func (r *Result) addRecipient(p *peer, text string) error {
	addr, err := mail.ParseAddress(trimBrackets(text))
	if err != nil {
		return fmt.Errorf("add recipient %.100q: %w", text, err)
	}
	r.appendRecipient(RecipientChange{Filter: p.filter.Name(), Addr: addr})
	return nil
}

// removeRecipient ignores an invalid address, because no recipient of the message can
// have it.
func (r *Result) removeRecipient(p *peer, text string) {
	if addr, err := mail.ParseAddress(trimBrackets(text)); err == nil {
		r.appendRecipient(RecipientChange{Filter: p.filter.Name(), Remove: true, Addr: addr})
	}
}

// appendRecipient copies the list, because applyChanges works on a copy of the
// result, which it drops after an error.
func (r *Result) appendRecipient(c RecipientChange) {
	r.Recipients = append(slices.Clip(r.Recipients), c)
}

func (r *Result) changeSender(text string) error {
	text = trimBrackets(text)
	r.SenderChanged = true
	r.Sender = ""
	if text == "" {
		return nil
	}
	addr, err := mail.ParseAddress(text)
	if err != nil {
		return fmt.Errorf("change sender to %.100q: %w", text, err)
	}
	r.Sender = addr.String()
	return nil
}
