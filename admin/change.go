package admin

import (
	"fmt"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/admin/planning"
	"mailraft/fsm/command"
	"mailraft/internal/mail/ops"
)

// plan is a change that an administrator has requested but that hasn't been
// committed yet. Handlers build a plan from the current state and then call
// commit, so a dry run shows exactly what the real run would do.
type plan struct {
	*call        // provides the view that the plan is based on
	op    ops.Op // the {op} part of the request path, such as "drain", if any
	planning.Plan
	urgency // how long to wait for replication before activating a database copy
}

// confirmation returns the request's consent to a loss of mail. name is the
// value of --confirm.
func (c *call) confirmation(name string) planning.Confirmation {
	return planning.Confirmation{Name: name, DryRun: c.req.DryRun}
}

// newItem returns an item with no old or new value.
func newItem(kind ops.Object, name string, action ops.Op) api.ChangeItem {
	return api.ChangeItem{Kind: kind, Name: name, Action: action}
}

// skipItem returns an item explaining why item's object is left unchanged.
func skipItem(item api.ChangeItem, reason string) api.ChangeItem {
	return api.ChangeItem{Kind: item.Kind, Name: item.Name, Action: ops.Skip, Reason: reason}
}

// commit proposes the plan's steps in order and returns a summary of the
// change. For a dry run, it only simulates them.
//
// A plan isn't atomic. If a step fails, the earlier ones remain committed and
// the error says how many there were. Retrying the request completes the
// change.
func (p *plan) commit() (api.Change, error) {
	p.closeView() // don't hold the view while commands are simulated or applied
	change := api.Change{AsOf: p.asOf, DryRun: p.req.DryRun, Items: p.Items, Warnings: p.Warnings, NeedsConfirmation: p.NeedsConfirmation}
	if change.Items == nil {
		change.Items = []api.ChangeItem{}
	}

	for _, i := range p.Items {
		if planning.IsChange(i) {
			change.Count++
		}
	}
	if change.Count == 0 {
		return change, nil
	}
	if err := p.CheckNames(); err != nil {
		return change, err
	}

	if p.req.DryRun {
		results, err := p.trySteps(p.Steps)
		for i, result := range results {
			change.Warnings = addWarnings(change.Warnings, p.Steps[i], result)
		}
		return change, err
	}

	recorded := 0 // number of items covered by earlier steps
	for n, st := range p.Steps {
		items := p.Items[recorded:st.ItemsEnd] // recorded in the audit trail with this step
		var result command.Result
		// A step that activates a database copy may have to wait for a final
		// sync first. For other steps, this does nothing.
		err := p.prepareSwitchover(st.Body, p.urgency)
		if err == nil {
			result, err = p.propose(st.Kind, st.Body, items...)
		}
		if err != nil {
			if n > 0 {
				problem := *problemFromError(err)
				problem.Text = fmt.Sprintf("failed after completing %d of %d steps: %s", n, len(p.Steps), problem.Text)
				err = &problem
			}
			return change, err
		}

		change.Index = result.Index
		p.logChanges(p.req, change.Index, items...)
		recorded = st.ItemsEnd
		change.Warnings = addWarnings(change.Warnings, st, result)
	}
	return change, nil
}

// addWarnings appends the state machine's warnings, which are the lines of
// result.Text, to warnings. It skips duplicates.
func addWarnings(warnings []string, st planning.Step, result command.Result) []string {
	if st.Kind == command.KindActivate {
		return warnings // the text describes the resubmit request and isn't a warning
	}
	for line := range strings.Lines(result.Text) {
		if line = strings.TrimSuffix(line, "\n"); !slices.Contains(warnings, line) {
			warnings = append(warnings, line)
		}
	}
	return warnings
}

// maxTriedSteps limits how many steps trySteps simulates. In a long plan, the
// later steps are much like the first few.
const maxTriedSteps = 10

// trySteps runs up to maxTriedSteps steps through the state machine without
// committing them. It returns their results, or the first rejection as an
// error.
func (s *Server) trySteps(steps []planning.Step) ([]command.Result, error) {
	var entries [][]byte
	for _, st := range steps[:min(len(steps), maxTriedSteps)] {
		e, err := command.Encode(st.Kind, st.Body)
		if err != nil {
			return nil, err
		}
		entries = append(entries, e)
	}
	results := s.Proposer.Try(entries)
	for _, result := range results {
		if result.Rejected != nil {
			return nil, problemFromReply(result.Rejected)
		}
	}
	return results, nil
}
