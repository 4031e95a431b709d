package tracker

import (
	"bytes"
	"errors"
	"regexp"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
)

// conditions is a query in the form in which a search compares it with messages. A term is a key of the index, such
// as a sender or a word of the subject (record.go). For all other conditions, each record must be read.
type conditions struct {
	terms        [][]string // a message must have at least one term of each list
	patterns     []pattern
	parts        []string // in lower case; each must occur in an address or in the subject
	subjectParts []string // those of the parts that must occur in the subject
}

// pattern is a condition with "*".
type pattern struct {
	kinds []string // beginnings of the terms that are compared
	text  *regexp.Regexp
}

func conditionsOf(q api.TrackingQuery) (c conditions, err error) {
	add := func(value string, terms ...string) {
		if value != "" {
			c.terms = append(c.terms, terms)
		}
	}
	// addName adds the condition that a message has a name of one of the kinds, or else one of the other terms.
	addName := func(value string, kinds []string, terms ...string) {
		if strings.Contains(value, "*") {
			text, invalid := api.CompileAddress(value)
			err = errors.Join(err, invalid)
			c.patterns = append(c.patterns, pattern{kinds: kinds, text: text})
			return
		}
		for _, kind := range kinds {
			terms = append(terms, kind+strings.ToLower(strings.Trim(value, "<>")))
		}
		add(value, terms...)
	}
	if !q.ID.IsZero() {
		c.terms = append(c.terms, []string{termID + q.ID.String(), termOrigin + q.ID.String()})
	}
	either := []string{termSender, termRecipient}
	addName(q.Address, either)
	addName(q.Sender, []string{termSender})
	addName(q.Recipient, []string{termRecipient})
	add(q.MessageID, termMessageID+q.MessageID, termMessageID+"<"+q.MessageID+">")
	add(q.Client, termClient+q.Client, termClient+"IPv6:"+strings.ToLower(q.Client))
	addName(q.User, []string{termUser})
	var outcomes []string
	for _, state := range q.States {
		outcomes = append(outcomes, termOutcome+string(state))
	}
	if len(outcomes) > 0 {
		c.terms = append(c.terms, outcomes)
	}
	for _, word := range subjectWords(q.Subject) {
		add(word, termSubject+word)
	}
	c.subjectParts = strings.FieldsFunc(q.Subject, func(r rune) bool { return !isUnspaced(r) })
	c.parts = slices.Clone(c.subjectParts)
	for word := range strings.FieldsSeq(q.Words) {
		if api.IsAddress(word) { // a Message-ID looks the same
			addName(word, either, termMessageID+"<"+strings.Trim(word, "<>")+">")
		} else {
			c.parts = append(c.parts, strings.Fields(strings.ToLower(strings.ReplaceAll(word, "*", " ")))...)
		}
	}
	return c, err
}

// areMetBy reports whether a message meets all conditions.
func (c *conditions) areMetBy(m *tables.Message) bool {
	terms := append(termsOf(m), termID+m.ID.String())
	for _, alternatives := range c.terms {
		if !slices.ContainsFunc(alternatives, func(term string) bool { return slices.Contains(terms, term) }) {
			return false
		}
	}
	for _, p := range c.patterns {
		if !slices.ContainsFunc(terms, p.matches) {
			return false
		}
	}
	texts := append([]string{m.Fields.Subject, m.Envelope.ReversePath}, m.Envelope.Recipients...)
	for i := range m.Recipients {
		texts = append(texts, m.Recipients[i].Address)
	}
	return containsAll([]byte(strings.Join(texts, " ")), c.parts) && containsAll([]byte(m.Fields.Subject), c.subjectParts)
}

func (p pattern) matches(term string) bool {
	return slices.ContainsFunc(p.kinds, func(kind string) bool {
		value, ok := strings.CutPrefix(term, kind)
		return ok && p.text.MatchString(value)
	})
}

// containsAll reports whether each of the parts, which are in lower case, occurs in a text. Case does not matter.
func containsAll(text []byte, parts []string) bool {
	if len(parts) > 0 {
		text = bytes.ToLower(text)
	}
	return !slices.ContainsFunc(parts, func(part string) bool { return !bytes.Contains(text, []byte(part)) })
}
