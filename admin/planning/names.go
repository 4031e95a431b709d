package planning

import (
	"fmt"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// CheckNames returns an *api.Problem if p introduces an address or name with a
// control character, which could disguise it as another. Those that are already
// stored can stay, so that their objects can still be changed and removed.
func (p *Plan) CheckNames() error {
	problem := api.Invalidf("no changes made:")
	for _, item := range p.Items {
		if name := findNewControl(item); name != "" {
			text := fmt.Sprintf("%s: %q contains a control character; retype it", item.Kind, name)
			problem.Objects = append(problem.Objects, api.ObjectProblem{Kind: item.Kind, Name: item.Name, Text: text})
		}
	}

	switch len(problem.Objects) {
	case 0:
		return nil
	case 1:
		problem.Text = problem.Objects[0].Text
	}
	return problem
}

// findNewControl returns the first word with a control character that item
// adds, or "" if there is none.
func findNewControl(item api.ChangeItem) string {
	switch item.Action {
	case ops.Add:
		item.To = item.Name + " " + item.To
	case ops.Set, ops.Redirect:
	default:
		return ""
	}

	isSeparator := func(r rune) bool { return strings.ContainsRune(" ,=()", r) }
	stored := strings.FieldsFunc(item.From, isSeparator)
	for word := range strings.FieldsFuncSeq(item.To, isSeparator) {
		if strings.ContainsFunc(word, mail.IsControl) && !slices.Contains(stored, word) {
			return word
		}
	}
	return ""
}
