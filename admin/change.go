package admin

import (
	"fmt"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/internal/mail/ops"
)

// plan is a change that an administrator has asked for, and that is not committed yet. Requests first make a
// plan from the current state, so that a dry run can show exactly what the real run would do. A large change
// needs several log entries, so a plan can have several steps.
type plan struct {
	*call                         // its view has the state from which the plan is made
	op           ops.Op           // the operation in the path, if there is one
	items        []api.ChangeItem // what the administrator sees: one item for each object
	steps        []step           // what the state machine gets
	warnings     []string
	needsConsent bool // the change would lose mail, so it is refused without the administrator's consent
	urgency           // of its activations
}

// step is one command of a plan.
type step struct {
	kind command.Kind
	body any
	done int // number of the plan's items that are changed when the command is applied
}

func (p *plan) add(items ...api.ChangeItem) { p.items = append(p.items, items...) }

func (p *plan) warn(warnings ...string) { p.warnings = append(p.warnings, warnings...) }

func (p *plan) warnf(format string, a ...any) { p.warn(fmt.Sprintf(format, a...)) }

// addStep adds a command that carries out the items that were added since the previous step. These items
// are recorded with the command, and appear in the events of the boundary.
func (p *plan) addStep(kind command.Kind, body any) {
	p.steps = append(p.steps, step{kind: kind, body: body, done: len(p.items)})
}

// addChange adds an item, and the command that carries it out unless the item changes nothing.
func (p *plan) addChange(item api.ChangeItem, kind command.Kind, body any) {
	p.add(item)
	if isChange(item) {
		p.addStep(kind, body)
	}
}

// hasConsent reports whether the administrator has accepted a loss by typing a name. A dry run needs no consent.
func (c *call) hasConsent(consent, name string) bool {
	return c.order.DryRun || strings.EqualFold(consent, name)
}

// extend appends another plan.
func (p *plan) extend(other *plan) {
	for _, st := range other.steps {
		st.done += len(p.items)
		p.steps = append(p.steps, st)
	}
	p.add(other.items...)
	p.warn(other.warnings...)
	p.needsConsent = p.needsConsent || other.needsConsent
}

// newItem returns an item without the values before and after the change.
func newItem(kind ops.Object, name string, action ops.Op) api.ChangeItem {
	return api.ChangeItem{Kind: kind, Name: name, Action: action}
}

// skipItem returns the item for an object that stays unchanged for a reason.
func skipItem(item api.ChangeItem, reason string) api.ChangeItem {
	return api.ChangeItem{Kind: item.Kind, Name: item.Name, Action: ops.Skip, Reason: reason}
}

// setItem returns the item with the action "set", or with "none" if its value stays the same.
func setItem(item api.ChangeItem) api.ChangeItem {
	item.Action = ops.Set
	if item.From == item.To {
		item.Action = ops.None
	}
	return item
}

// putItem is like setItem, but has the action "add" for an object that does not exist yet.
func putItem(item api.ChangeItem, exists bool) api.ChangeItem {
	if exists {
		return setItem(item)
	}
	item.Action, item.From = ops.Add, ""
	return item
}

// isChange reports whether the item is a change, and not one that is skipped or unnecessary.
func isChange(i api.ChangeItem) bool { return i.Action != ops.Skip && i.Action != ops.None }

// commit carries out the plan, or with DryRun reports the expected change. If a step fails, the
// steps before it stay committed, and the error gives their number. Repeating the request continues the
// change.
func (p *plan) commit() (api.Change, error) {
	p.closeView() // before the commands are tried or applied
	change := api.Change{AsOf: p.asOf, DryRun: p.order.DryRun, Items: p.items, Warnings: p.warnings, NeedsConsent: p.needsConsent}
	if change.Items == nil {
		change.Items = []api.ChangeItem{}
	}

	for _, i := range p.items {
		if isChange(i) {
			change.Count++
		}
	}
	if change.Count == 0 {
		return change, nil
	}

	if p.order.DryRun {
		answers, err := p.trySteps(p.steps)
		for i, answer := range answers {
			change.Warnings = p.steps[i].addWarnings(change.Warnings, answer)
		}
		return change, err
	}

	recorded := 0 // number of items that the earlier steps have carried out
	for n, st := range p.steps {
		items := p.items[recorded:st.done] // the items of this step, which go into the audit trail with it
		var answer command.Answer
		err := p.prepareSwitchover(st.body, p.urgency)
		if err == nil {
			answer, err = p.propose(st.kind, st.body, items...)
		}
		if err != nil {
			if n > 0 {
				problem := *problemFromError(err)
				problem.Text = fmt.Sprintf("failed after completing %d of %d steps: %s", n, len(p.steps), problem.Text)
				err = &problem
			}
			return change, err
		}

		change.Index = answer.Index
		p.logChanges(change.Index, items...)
		recorded = st.done
		change.Warnings = st.addWarnings(change.Warnings, answer)
	}
	return change, nil
}

// addWarnings appends the warnings of the state machine that are not in the list yet.
func (st step) addWarnings(warnings []string, answer command.Answer) []string {
	if st.kind == command.KindActivate {
		return warnings // its answer describes the resubmit request
	}
	for line := range strings.Lines(answer.Text) {
		if line = strings.TrimSuffix(line, "\n"); !slices.Contains(warnings, line) {
			warnings = append(warnings, line)
		}
	}
	return warnings
}

// triedStepsMax limits the steps that a dry run tries. Later steps of a long plan are like the first ones.
const triedStepsMax = 10

// trySteps lets the state machine try the first steps without committing them. It returns the answers, or the first refusal.
func (s *Server) trySteps(steps []step) ([]command.Answer, error) {
	var entries [][]byte
	for _, st := range steps[:min(len(steps), triedStepsMax)] {
		e, err := command.Encode(st.kind, st.body)
		if err != nil {
			return nil, err
		}
		entries = append(entries, e)
	}
	answers := s.Proposer.Try(entries)
	for _, a := range answers {
		if a.Refused != nil {
			return nil, problemFromReply(a.Refused)
		}
	}
	return answers, nil
}
