package tracker

import (
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"

	"golang.org/x/text/unicode/norm"
)

// maxIndexedWords is how many words of a subject filter are looked up in the index.
const maxIndexedWords = 8

// chooseTerms translates a filter into index terms (see record.go), so that a
// search doesn't have to scan every record. Any message that matches f has at
// least one term from each returned list. For example, a filter for delivered
// mail to or from a@example.org yields:
//
//	{{"s:a@example.org", "r:a@example.org"}, {"o:delivered", "o:*"}}
//
// A message with those terms doesn't necessarily match, so candidates must
// still be checked with view.Selection. If there are no lists, every message is
// a candidate.
func chooseTerms(f api.Filter) (lists [][]string) {
	// addName adds a list of the given terms, plus a term for name with each of
	// the prefixes. It adds nothing if name is empty or is a wildcard pattern,
	// which the index can't look up.
	addName := func(name string, prefixes []string, terms ...string) {
		if name == "" || strings.Contains(name, "*") {
			return
		}
		for _, prefix := range prefixes {
			terms = append(terms, prefix+strings.ToLower(strings.Trim(name, "<>")))
		}
		lists = append(lists, terms)
	}

	senderOrRecipient := []string{termSender, termRecipient}
	addName(f.Address, senderOrRecipient)
	addName(f.Sender, []string{termSender})
	addName(f.Recipient, []string{termRecipient})
	addName(f.User, []string{termUser})
	if f.Application != "" {
		lists = append(lists, []string{termApplication + f.Application})
	}
	// Client addresses are indexed as they appear in a Received field, where an
	// IPv6 address has the prefix "IPv6:".
	addName(f.Client, nil /* prefixes */, termClient+f.Client, termClient+"IPv6:"+strings.ToLower(f.Client))

	if id := strings.Trim(f.MessageID, "<>"); id != "" {
		lists = append(lists, []string{termMessageID + id, termMessageID + "<" + id + ">"})
	}
	// Release 0.9.0 only indexed a subject's first 24 words, and with their accents.
	words := api.SubjectWords(norm.NFC.String(f.Subject))
	for _, word := range words[:min(len(words), maxIndexedWords)] {
		if folded := api.SubjectWords(api.Fold(word)); len(folded) > 0 {
			lists = append(lists, slices.Compact([]string{termSubject + word, termSubject + folded[0]}))
		}
	}
	// Words other than addresses match as substrings, so the index can't look them up.
	for word := range strings.FieldsSeq(f.Search) {
		if api.IsAddress(word) { // could also be a Message-ID
			addName(word, senderOrRecipient, termMessageID+"<"+strings.Trim(word, "<>")+">")
		}
	}

	// A message matches if it's in any of f.States. Only recipient outcomes,
	// such as delivered, are indexed, so we can't narrow the search by state if
	// the filter includes any other kind.
	var outcomes []string
	for _, state := range f.States {
		if !state.IsStoredWithRecipient() {
			return lists
		}
		outcomes = append(outcomes, termOutcome+string(state))
	}
	if len(outcomes) > 0 {
		lists = append(lists, append(outcomes, termAnyOutcome))
	}
	return lists
}

// maxFailurePeriod limits chooseFailureTerms, since each hour costs a seek on each day.
const maxFailurePeriod = 25 * time.Hour

// chooseFailureTerms is like chooseTerms, for the recipients that reached one of states
// between since and now. It returns nothing unless all the states are failures.
func chooseFailureTerms(states []api.State, since, now mail.Time) [][]string {
	isOther := func(s api.State) bool { return !isFailure(s) }
	if len(states) == 0 || slices.ContainsFunc(states, isOther) || now.Sub(since) > maxFailurePeriod {
		return nil
	}

	terms := []string{termAnyOutcome}
	for at := hourOf(since); at <= now; at = at.Add(time.Hour) {
		terms = append(terms, failureTerm(at))
	}
	return [][]string{terms}
}
