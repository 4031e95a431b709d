package admin

import (
	"net/http"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// This file answers the requests that show and set up mailbox databases. An administrator can also suspend activation,
// which keeps the leader from replacing a failed copy.

func lookUpDatabase(v *tables.View, name string) (api.Database, bool) {
	d, ok := v.Database(name)
	return view.Database(v, d), ok
}

// findDatabase returns the database that the path names.
func (c *call) findDatabase() (tables.Database, error) {
	d, ok := c.v.Database(c.r.PathValue("name"))
	if !ok {
		return d, api.NotFoundf("database %q not found", c.r.PathValue("name"))
	}
	return d, nil
}

func noSuchCopy(d tables.Database, name string) error {
	return api.NotFoundf("database %s has no copy %q", d.Name, name)
}

// planDatabase plans to add, change or remove a database, or some of its copies.
func planDatabase(p *plan, order api.DatabaseOrder) error {
	old, exists := p.v.Database(order.Name)
	if !exists && order.Op != ops.Add {
		return api.NotFoundf("database %q not found", order.Name)
	}

	switch order.Op {
	case ops.Add, ops.Set:
		return planPut(p, old, order)
	case ops.CopyAdd, ops.CopySet, ops.CopyRemove:
		if len(order.Copies) == 0 {
			return api.BadRequestf("%s requires at least one copy", order.Op)
		}
		return planPut(p, old, order)
	case ops.Remove:
		p.removeDatabase(old)
		return nil
	case ops.SuspendActivation, ops.ResumeActivation:
		return planActivationStop(p, old, order)
	}
	return api.BadRequestf("unknown database operation %q", order.Op)
}

// planPut plans the orders that change the settings or the copies of a database. old is zero for a new database.
// An "add" may be repeated, but is refused if it would change something.
func planPut(p *plan, old tables.Database, order api.DatabaseOrder) error {
	put := command.DatabaseChange{Name: order.Name, Verify: order.Verify, TestMailbox: order.TestMailbox}
	isAdd := order.Op == ops.Add || order.Op == ops.CopyAdd
	for _, c := range order.Copies {
		switch isKnown := old.Copy(c.Name) != nil; {
		case !isKnown && !isAdd:
			return noSuchCopy(old, c.Name)
		case order.Op == ops.CopyRemove:
			if err := p.checkUnreplicated(old, c.Name, order.Consent); err != nil {
				return err
			}
			put.RemoveCopies = append(put.RemoveCopies, c.Name)
			continue
		case isKnown && isAdd: // a repeated "add" says nothing new about the mail of the copy
			c.DataThrough = 0
		}
		put.Copies = append(put.Copies, c)
	}

	check := newVerifyCheck(p.call)
	if err := p.putDatabase(check, put); err != nil {
		return err
	}
	p.warn(check.warnings...)

	// Refuse an "add" that would change something that exists.
	for _, item := range p.items {
		switch {
		case order.Op == ops.Add && old.Name != "" && isChange(item):
			return api.Conflictf("database %s already exists with different settings", old.Name)
		case order.Op == ops.CopyAdd && item.Action == ops.Set:
			return api.Conflictf("copy %s already exists with different settings; use copy set to change it", item.Name)
		}
	}
	return nil
}

// checkUnreplicated refuses to give up the last copy of some mailboxes without consent.
func (p *plan) checkUnreplicated(d tables.Database, copy, consent string) error {
	u := d.ReplicationOf(copy).Unreplicated
	if u == nil || copy == d.Active { // the active copy cannot be removed at all
		return nil
	}

	loss := api.DescribeUnreplicated(u)
	if !p.hasConsent(consent, d.Name) {
		return api.Forbiddenf("%s; activate that copy and enable the accounts until they have been replicated, "+
			"or discard the mailboxes with %s",
			loss, mail.ShellCommand("--confirm", d.Name))
	}
	p.warn(loss)
	return nil
}

// putDatabase adds a put to a plan. The state machine has all rules for databases, so putDatabase lets it try the
// command, and describes the difference. Parameters that the plan changes first are tried too.
func (p *plan) putDatabase(check *verifyCheck, put command.DatabaseChange) error {
	put.Op = ops.Put
	steps := slices.DeleteFunc(slices.Clone(p.steps), func(st step) bool { return st.kind != command.KindConfigure })
	answers, err := p.trySteps(append(steps, step{kind: command.KindDatabase, body: put}))
	if err != nil {
		return err
	}
	if len(answers) <= len(steps) {
		return api.Problemf(http.StatusServiceUnavailable, "the cluster state changed during the request; try again")
	}
	next := *answers[len(steps)].Database

	old, exists := p.v.Database(put.Name)
	if err := check.checkDatabase(old, next); err != nil {
		return err
	}

	// Describe the difference: the database itself, then its removed copies, then the others.
	first := len(p.items)
	namesSettings := put.Verify != nil || put.TestMailbox != nil
	namesCopies := len(put.Copies)+len(put.RemoveCopies) > 0
	if !exists || namesSettings || !namesCopies {
		p.add(putItem(api.ChangeItem{Kind: ops.Database, Name: next.Name, From: formatSettings(old), To: formatSettings(next)}, exists))
	}
	for _, name := range put.RemoveCopies {
		p.add(api.ChangeItem{Kind: ops.Copy, Name: next.Name + "/" + name, Action: ops.Remove, From: formatCopy(old, name)})
	}

	var changed []api.Copy
	for _, c := range put.Copies {
		item := api.ChangeItem{Kind: ops.Copy, Name: next.Name + "/" + c.Name, From: formatCopy(old, c.Name), To: formatCopy(next, c.Name)}
		item = putItem(item, old.Copy(c.Name) != nil)
		p.add(item)
		if isChange(item) {
			changed = append(changed, *next.Copy(c.Name))
		}
	}

	if slices.ContainsFunc(p.items[first:], isChange) {
		p.addStep(command.KindDatabase, put)
		p.warnResends(next, changed...)
	}
	return nil
}

func (p *plan) removeDatabase(d tables.Database) {
	var copies []string
	for _, c := range d.Copies {
		copies = append(copies, c.Name+": "+c.Text())
	}
	p.addChange(api.ChangeItem{Kind: ops.Database, Name: d.Name, Action: ops.Remove, From: strings.Join(copies, ", ")},
		command.KindDatabase, command.DatabaseChange{Op: ops.Remove, Name: d.Name})
}

// formatCopy returns the settings of a copy, or "" if the database has no such copy.
func formatCopy(d tables.Database, name string) string {
	if c := d.Copy(name); c != nil {
		return c.Text()
	}
	return ""
}

// warnResends adds a warning for each of the given copies of which it is unknown which mail it has. A failover
// to such a copy would send all delivered mail in the Safety Net again, and users would get duplicates.
func (p *plan) warnResends(d tables.Database, copies ...api.Copy) {
	doc := view.Database(p.v, d)
	for _, c := range copies {
		if view.ResendsAll(p.v, d, c) {
			p.warn(doc.DescribeResends(c, p.reporter.CountDeliveries(p.v, d.Name)))
		}
	}
}

// planActivationStop suspends or resumes automatic activation, of some copies or of the whole
// database.
func planActivationStop(p *plan, d tables.Database, order api.DatabaseOrder) error {
	op := ops.Suspend
	if order.Op == ops.ResumeActivation {
		op = ops.Resume
	}

	change := command.DatabaseChange{Op: order.Op, Name: d.Name, By: order.By, Reason: order.Reason}
	addItem := func(kind ops.Object, name string, stop *api.Stop) {
		item := newItem(kind, name, op)
		if op == ops.Resume && stop == nil {
			item = skipItem(item, "automatic activation is not suspended")
		}
		p.add(item)
	}

	if len(order.Copies) == 0 {
		addItem(ops.Database, d.Name, d.Suspended)
	}
	for _, c := range order.Copies {
		known := d.Copy(c.Name)
		if known == nil {
			return noSuchCopy(d, c.Name)
		}
		addItem(ops.Copy, d.Name+"/"+c.Name, known.Suspended)
		change.Copies = append(change.Copies, api.Copy{Name: c.Name})
	}

	p.addStep(command.KindDatabase, change)
	return nil
}
