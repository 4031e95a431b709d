// Package planning defines [Plan], a change to the cluster that hasn't been
// committed yet. Packages admin and admin/directory build plans, and admin
// commits them.
package planning

import (
	"fmt"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
	"mailraft/internal/phrase"
)

// Plan describes a change twice: Items are for people to read, and Steps are
// the commands that carry it out. Each step becomes one Raft log entry and can
// cover many items. For example, adding 300 mailboxes takes 300 items, but only
// two steps because an entry normally holds up to 200 mailboxes.
type Plan struct {
	Items             []api.ChangeItem // one per object
	Steps             []Step
	Warnings          []string
	NeedsConfirmation bool // set by RequireConfirmation
}

// Step is one command in a plan.
type Step struct {
	Kind     command.Kind
	Body     any
	ItemsEnd int // this step and the earlier ones cover Plan.Items[:ItemsEnd]
}

// AddItems appends items, which the next step will cover.
func (p *Plan) AddItems(items ...api.ChangeItem) { p.Items = append(p.Items, items...) }

// Warn appends warnings.
func (p *Plan) Warn(warnings ...string) { p.Warnings = append(p.Warnings, warnings...) }

// Warnf appends a formatted warning.
func (p *Plan) Warnf(format string, a ...any) { p.Warn(fmt.Sprintf(format, a...)) }

// AddStep adds a command that implements the items added since the previous
// step. Those items are committed with the command and appear in the cluster's
// events.
func (p *Plan) AddStep(kind command.Kind, body any) {
	p.Steps = append(p.Steps, Step{Kind: kind, Body: body, ItemsEnd: len(p.Items)})
}

// AddItemAndStep adds item to the plan, along with the command that implements it.
// The command is omitted if item doesn't change anything.
func (p *Plan) AddItemAndStep(item api.ChangeItem, kind command.Kind, body any) {
	p.AddItems(item)
	if IsChange(item) {
		p.AddStep(kind, body)
	}
}

// Extend appends other's steps, items and warnings to p.
func (p *Plan) Extend(other *Plan) {
	for _, st := range other.Steps {
		st.ItemsEnd += len(p.Items)
		p.Steps = append(p.Steps, st)
	}
	p.AddItems(other.Items...)
	p.Warn(other.Warnings...)
	p.NeedsConfirmation = p.NeedsConfirmation || other.NeedsConfirmation
}

// SetItem returns item with its action set to ops.Set, or to ops.None if the
// old and new values are equal.
func SetItem(item api.ChangeItem) api.ChangeItem {
	item.Action = ops.Set
	if item.From == item.To {
		item.Action = ops.None
	}
	return item
}

// AddOrSetItem is like SetItem, but uses ops.Add if the object doesn't exist yet.
func AddOrSetItem(item api.ChangeItem, exists bool) api.ChangeItem {
	if exists {
		return SetItem(item)
	}
	item.Action, item.From = ops.Add, ""
	return item
}

// IsChange reports whether i changes its object.
func IsChange(i api.ChangeItem) bool { return i.Action != ops.Skip && i.Action != ops.None }

// RequireFormat2 returns a problem if the cluster still uses format 1, in which the
// state machine would ignore a feature. features names it, in the plural.
func RequireFormat2(v *tables.View, features string) *api.Problem {
	if v.Settings().Boundary.UsesFormat(2) {
		return nil
	}
	return api.Conflictf("%s need format 2; upgrade all members, then run: mailraft boundary finish-upgrade", features)
}

// Confirmation is an administrator's consent to a loss of mail.
type Confirmation struct {
	Name   string // what they typed, as in --confirm DB1
	DryRun bool   // a dry run always counts as confirmed
}

// Covers reports whether c accepts a loss of mail in the named object.
func (c Confirmation) Covers(name string) bool { return c.DryRun || strings.EqualFold(c.Name, name) }

// RequireConfirmation adds loss, a description of what the change would
// destroy, to the plan's warnings. It also returns loss as an error, unless
// confirm covers the cluster's name.
func (p *Plan) RequireConfirmation(v *tables.View, confirm Confirmation, loss string) error {
	p.Warn(loss)
	p.NeedsConfirmation = true // lets a client tell from a dry run that it must ask
	name := v.Settings().Boundary.Name
	if confirm.Covers(name) {
		return nil
	}
	return api.Forbiddenf("%s. No changes made. Check the values, then add %s to proceed",
		loss, phrase.ShellCommand("--confirm", name))
}
