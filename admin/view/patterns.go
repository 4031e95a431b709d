package view

import (
	"bytes"
	"errors"
	"regexp"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
)

// patterns are the texts of a filter in the form in which a Selection compares them. A nil pattern matches everything.
type patterns struct {
	address, sender, recipient, user, reason *regexp.Regexp

	addressWords map[string]*regexp.Regexp // by the word, which may also be a Message-ID
	parts        []string                  // in lower case; each must occur in an address, the subject or the forwarded ID
	subjectWords []string
	subjectParts []string // those of the parts that must occur in the subject
}

func compilePatterns(f api.Filter) (p patterns, err error) {
	compile := func(text string, compile func(string) (*regexp.Regexp, error)) *regexp.Regexp {
		if text == "" {
			return nil
		}
		pattern, invalid := compile(text)
		if invalid != nil {
			err = errors.Join(err, api.BadRequestf("%v", invalid))
		}
		return pattern
	}

	p = patterns{
		address:      compile(f.Address, api.CompileAddress),
		sender:       compile(f.Sender, api.CompileAddress),
		recipient:    compile(f.Recipient, api.CompileAddress),
		user:         compile(f.User, api.CompileAddress),
		reason:       compile(f.Reason, api.CompilePattern),
		addressWords: map[string]*regexp.Regexp{},
		parts:        api.UnspacedParts(f.Subject),
		subjectWords: api.SubjectWords(f.Subject),
		subjectParts: api.UnspacedParts(f.Subject),
	}

	for word := range strings.FieldsSeq(f.Words) {
		if api.IsAddress(word) {
			p.addressWords[word] = compile(word, api.CompileAddress)
		} else {
			p.parts = append(p.parts, strings.Fields(strings.ToLower(strings.ReplaceAll(word, "*", " ")))...)
		}
	}
	return p, err
}

// matchTexts reports whether a message has the addresses and words, except for those of a single recipient.
func (p *patterns) matchTexts(m *tables.Message, addressesOf func(*tables.Message) []string) bool {
	switch {
	case p.sender != nil && !p.sender.MatchString(m.Envelope.ReversePath),
		p.user != nil && (m.Trace.User == "" || !p.user.MatchString(m.Trace.User)),
		p.address != nil && !slices.ContainsFunc(addressesOf(m), p.address.MatchString),
		len(p.parts) > 0 && !p.HasParts([]byte(m.Fields.Subject+" "+m.Trace.Forwarded.ID+" "+strings.Join(addressesOf(m), " "))):
		return false
	}
	for word, pattern := range p.addressWords {
		if !hasMessageID(m, word) && !slices.ContainsFunc(addressesOf(m), pattern.MatchString) {
			return false
		}
	}
	lacksWord := func(word string) bool { return !slices.Contains(api.SubjectWords(m.Fields.Subject), word) }
	lacksPart := func(part string) bool { return !strings.Contains(m.Fields.Subject, part) }
	return !slices.ContainsFunc(p.subjectWords, lacksWord) && !slices.ContainsFunc(p.subjectParts, lacksPart)
}

// HasParts reports whether a text contains all parts of words that the filter asks for. Case does not matter.
func (p *patterns) HasParts(text []byte) bool {
	if len(p.parts) > 0 {
		text = bytes.ToLower(text)
	}
	return !slices.ContainsFunc(p.parts, func(part string) bool { return !bytes.Contains(text, []byte(part)) })
}

// addressesOf returns the sender, and the recipients before and after aliases were resolved.
func (s *Selection) addressesOf(m *tables.Message) []string {
	addresses := append([]string{m.Envelope.ReversePath}, m.Envelope.Recipients...)
	for i := range m.Recipients {
		addresses = append(addresses, m.Recipients[i].Address)
		addresses = append(addresses, baseAddresses(s.view, &m.Recipients[i])...)
	}
	return addresses
}

// namesRecipient reports whether the filter's recipient pattern selects r.
func (s *Selection) namesRecipient(r *tables.Recipient) bool {
	if s.recipient.MatchString(r.Address) || s.recipient.MatchString(r.Original) {
		return true
	}
	return s.Subaddresses && slices.ContainsFunc(baseAddresses(s.view, r), s.recipient.MatchString)
}

// baseAddresses returns the addresses that r is a subaddress of.
func baseAddresses(v *tables.View, r *tables.Recipient) []string {
	address, original := v.BaseAddresses(r)
	return slices.DeleteFunc(slices.Compact([]string{address, original}), func(s string) bool { return s == "" })
}

func hasMessageID(m *tables.Message, id string) bool {
	return m.Fields.MessageID != "" && strings.Trim(m.Fields.MessageID, "<>") == strings.Trim(id, "<>")
}
