package tracker

import (
	"strings"

	"mailraft/admin/api"
)

// chooseTerms returns keys of the index (record.go), so that a search need not read all records. Each message that the
// filter selects has at least one term of each list. view.Selection decides which of those messages match.
func chooseTerms(f api.Filter) (lists [][]string) {
	// addName asks for a name of one of the kinds, or else for one of the other terms. The index cannot find a pattern.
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
	addName(f.Client, nil, termClient+f.Client, termClient+"IPv6:"+strings.ToLower(f.Client))

	if id := strings.Trim(f.MessageID, "<>"); id != "" {
		lists = append(lists, []string{termMessageID + id, termMessageID + "<" + id + ">"})
	}
	for _, word := range api.SubjectWords(f.Subject) {
		lists = append(lists, []string{termSubject + word})
	}
	for word := range strings.FieldsSeq(f.Words) {
		if api.IsAddress(word) { // a Message-ID looks the same
			addName(word, either, termMessageID+"<"+strings.Trim(word, "<>")+">")
		}
	}

	// The index can narrow a search by states only if all of them are outcomes.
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
