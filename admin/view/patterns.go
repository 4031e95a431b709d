package view

import (
	"cmp"
	"errors"
	"regexp"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
)

// patterns holds the compiled text conditions of an api.Filter, for use by a
// Selection. A nil regexp matches everything.
//
// The filter's Search field is a free-text search, such as "anna@example.org
// invoice". Words that look like addresses go in addressWords, and the rest in
// terms.
type patterns struct {
	address, sender, recipient, user, reason *regexp.Regexp

	addressWords map[string]*regexp.Regexp // by search word; the word may match an address or the Message-ID
	// terms are substrings that must each appear in an address, the subject, or
	// the queue ID assigned by the upstream server (Trace.Forwarded.ID). Like the
	// next two fields, they've been passed through api.Fold.
	terms []string
	// subjectWords are whole words that the subject must contain.
	subjectWords []string
	subjectParts []string // required subject substrings, for scripts without spaces, such as Chinese
	words        [][]byte // for MayMatch
}

// compilePatterns compiles f's text conditions. The error covers all invalid
// patterns, not just the first.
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
		reason:       compile(f.ErrorMatch, api.CompilePattern),
		addressWords: map[string]*regexp.Regexp{},
		subjectWords: api.SubjectWords(api.Fold(f.Subject)),
		subjectParts: api.UnspacedParts(api.Fold(f.Subject)),
		words:        requiredWords(f),
	}

	for word := range strings.FieldsSeq(f.Search) {
		if api.IsAddress(word) {
			p.addressWords[word] = compile(word, api.CompileAddress)
		} else {
			// Terms already match as substrings, so a wildcard just splits the
			// word: "inv*2024" becomes "inv" and "2024".
			p.terms = append(p.terms, strings.Fields(api.Fold(strings.ReplaceAll(word, "*", " ")))...)
		}
	}
	return p, err
}

// matchTexts reports whether m satisfies the message-level text conditions.
// addressesOf is Selection.addressesOf, which needs the replicated state. The
// recipient and reason patterns are checked separately, by MatchRecipient.
func (p *patterns) matchTexts(m *tables.Message, addressesOf func(*tables.Message) []string) bool {
	switch {
	case p.sender != nil && !p.sender.MatchString(m.Envelope.ReversePath) && !p.sender.MatchString(m.OriginalSender()),
		p.user != nil && (m.Trace.User == "" || !p.user.MatchString(m.Trace.User)),
		p.address != nil && !slices.ContainsFunc(addressesOf(m), p.address.MatchString),
		len(p.terms) > 0 && !containsAll(m.Fields.Subject+" "+m.Trace.Forwarded.ID+" "+strings.Join(addressesOf(m), " "), p.terms):
		return false
	}
	for word, pattern := range p.addressWords {
		if !hasMessageID(m, word) && !slices.ContainsFunc(addressesOf(m), pattern.MatchString) {
			return false
		}
	}

	if len(p.subjectWords)+len(p.subjectParts) == 0 {
		return true
	}
	words := api.SubjectWords(api.Fold(m.Fields.Subject))
	isMissing := func(word string) bool { return !slices.Contains(words, word) }
	return !slices.ContainsFunc(p.subjectWords, isMissing) && containsAll(m.Fields.Subject, p.subjectParts)
}

// containsAll reports whether text, once it's folded, contains all the parts.
func containsAll(text string, parts []string) bool {
	text = api.Fold(text)
	return !slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(text, part) })
}

// addressesOf returns m's sender and recipient addresses, both before and after
// alias resolution, along with the base addresses of any subaddresses.
func (s *Selection) addressesOf(m *tables.Message) []string {
	addresses := append(slices.Compact([]string{m.Envelope.ReversePath, m.OriginalSender()}), m.OwnEnvelope()...)
	for i := range m.Recipients {
		addresses = append(addresses, m.Recipients[i].Address, cmp.Or(m.Recipients[i].Original, m.Recipients[i].Address))
		addresses = append(addresses, baseAddresses(s.view, &m.Recipients[i])...)
	}
	return addresses
}

// matchRecipientAddress reports whether r matches the filter's recipient
// pattern, which must not be nil. If s.Subaddresses is set, the pattern anna@
// also matches anna+shop@.
func (s *Selection) matchRecipientAddress(r *tables.Recipient) bool {
	if s.recipient.MatchString(r.Address) || r.Original != "" && s.recipient.MatchString(r.Original) {
		return true
	}
	return s.Subaddresses && slices.ContainsFunc(baseAddresses(s.view, r), s.recipient.MatchString)
}

// baseAddresses returns the addresses that r is a subaddress of, such as
// anna@example.org for anna+shop@example.org.
func baseAddresses(v *tables.View, r *tables.Recipient) []string {
	address, original := v.BaseAddresses(r)
	return slices.DeleteFunc(slices.Compact([]string{address, original}), func(s string) bool { return s == "" })
}

func hasMessageID(m *tables.Message, id string) bool {
	return m.Fields.MessageID != "" && strings.Trim(m.Fields.MessageID, "<>") == strings.Trim(id, "<>")
}
