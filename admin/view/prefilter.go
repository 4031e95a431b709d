package view

import (
	"bytes"
	"regexp"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// This file rules out messages without decoding them. Addresses, subjects and names
// appear verbatim in an encoded message, so it can only match a filter if it
// contains the filter's text, or if its subject may be spelled with accents.

// asciiWord matches the parts of a filter that we look for. They leave out
// wildcards and quotes, and split an address where a subaddress may interrupt it.
var asciiWord = regexp.MustCompile(`[a-z0-9]+`)

// requiredWords returns lowercase words that every message that matches f contains.
func requiredWords(f api.Filter) (words [][]byte) {
	// Only the first words of a long subject filter count.
	subject := strings.Join(api.SubjectWords(f.Subject), " ")
	for _, text := range []string{f.Address, f.Sender, f.Recipient, f.User, f.Application, f.Search, subject} {
		lower := bytes.ToLower([]byte(text))
		if !bytes.Contains(lower, []byte("xn--")) { // the message may have the domain's Unicode form
			words = append(words, asciiWord.FindAll(lower, -1)...)
		}
	}
	return words
}

// foldsToASCII lists the other letters that match an ASCII one if case is ignored.
var foldsToASCII = []string{"\u0130", "\u017f", "\u212a"}

// MayMatch reports whether an encoded message or tracking record may match the filter.
func (p *patterns) MayMatch(row []byte) bool {
	if len(p.words) == 0 {
		return true
	}

	// Setting this bit lowercases ASCII letters and keeps digits. bytes.ToLower would
	// take as long as decoding the row, since the row isn't valid UTF-8.
	lower := make([]byte, len(row))
	for i, c := range row {
		lower[i] = c | 0x20
	}

	isMissing := func(word []byte) bool { return !bytes.Contains(lower, word) }
	isPresent := func(letter string) bool { return bytes.Contains(row, []byte(letter)) }
	if !slices.ContainsFunc(p.words, isMissing) || slices.ContainsFunc(foldsToASCII, isPresent) {
		return true
	}
	return len(p.terms)+len(p.subjectWords) > 0 && !hasASCIISubject(row)
}

func hasASCIISubject(row []byte) bool {
	var m struct {
		Fields mail.Fields `cbor:"5,keyasint"`
	}
	return tables.Dec.Unmarshal(row, &m) == nil && mail.IsASCII(m.Fields.Subject)
}
