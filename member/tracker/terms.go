package tracker

import (
	"strings"

	"mailraft/admin/api"
)

// chooseTerms translates a filter into index terms (see record.go), so that a
// search doesn't have to scan every record. Any message that matches f has at
// least one term from each returned list. For example, a filter for delivered
// mail to or from a@example.org yields:
//
//	{{"s:a@example.org", "r:a@example.org"}, {"o:delivered"}}
//
// A message with those terms doesn't necessarily match, so candidates must
// still be checked with view.Selection.
func chooseTerms(f api.Filter) (lists [][]string) {
	// addName adds a list that matches name under any of the prefixes in kinds,
	// or any of the extra terms. It skips wildcard patterns, which the index
	// can't look up.
	addName := func(name string, kinds []string, terms ...string) {
		if name == "" || strings.Contains(name, "*") {
			return
		}
		for _, kind := range kinds {
			terms = append(terms, kind+strings.ToLower(strings.Trim(name, "<>")))
		}
		lists = append(lists, terms)
	}

	either := []string{termSender, termRecipient}
	addName(f.Address, either)
	addName(f.Sender, []string{termSender})
	addName(f.Recipient, []string{termRecipient})
	addName(f.User, []string{termUser})
	// Client addresses are indexed as they appear in a Received field, where an
	// IPv6 address has the prefix "IPv6:".
	addName(f.Client, nil, termClient+f.Client, termClient+"IPv6:"+strings.ToLower(f.Client))

	if id := strings.Trim(f.MessageID, "<>"); id != "" {
		lists = append(lists, []string{termMessageID + id, termMessageID + "<" + id + ">"})
	}
	for _, word := range api.SubjectWords(f.Subject) {
		lists = append(lists, []string{termSubject + word})
	}
	for word := range strings.FieldsSeq(f.Words) {
		if api.IsAddress(word) { // could also be a Message-ID
			addName(word, either, termMessageID+"<"+strings.Trim(word, "<>")+">")
		}
	}

	// A message matches if it's in any of f.States. Only recipient outcomes,
	// such as delivered, are indexed, so we can't narrow the search by state if
	// the filter includes any other kind.
	var outcomes []string
	for _, state := range f.States {
		if !state.IsOutcome() {
			return lists
		}
		outcomes = append(outcomes, termOutcome+string(state))
	}
	if len(outcomes) > 0 {
		lists = append(lists, outcomes)
	}
	return lists
}
