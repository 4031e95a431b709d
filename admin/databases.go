package admin

import (
	"mailraft/admin/api"
	planner "mailraft/admin/directory"
	"mailraft/admin/view"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
	"mailraft/internal/phrase"
)

// This file handles requests to show and configure mailbox databases and their
// copies.

func lookupDatabase(v *tables.View, name string) (api.Database, bool) {
	d, ok := v.Database(name)
	return view.Database(v, d), ok
}

// requestedDatabase returns the database named in the request path, or a 404 error.
func (c *call) requestedDatabase() (tables.Database, error) {
	d, ok := c.view.Database(c.r.PathValue("name"))
	if !ok {
		return d, api.NotFoundf("database %q not found", c.r.PathValue("name"))
	}
	return d, nil
}

func noSuchCopy(d tables.Database, name string) error {
	return api.NotFoundf("database %s has no copy %q", d.Name, name)
}

// planDatabase plans to add, update or remove a database or some of its copies,
// or to suspend or resume automatic activation.
func planDatabase(p *plan, req api.DatabaseRequest) error {
	old, exists := p.view.Database(req.Name)
	if !exists && req.Op != ops.Add {
		return api.NotFoundf("database %q not found", req.Name)
	}
	if req.IfVersion != "" && req.IfVersion != formatVersion(p.view.VersionOf(ops.Database, req.Name)) {
		return problemFromReply(command.Outdated.Rejected)
	}

	switch req.Op {
	case ops.Add, ops.Set:
		return planDatabasePut(p, old, req)
	case ops.CopyAdd, ops.CopySet, ops.CopyRemove:
		if len(req.Copies) == 0 {
			return api.BadRequestf("%s requires at least one copy", req.Op)
		}
		return planDatabasePut(p, old, req)
	case ops.Remove:
		planner.RemoveDatabase(&p.Plan, old)
		return nil
	case ops.SuspendActivation, ops.ResumeActivation:
		return planActivationSuspension(p, old, req)
	}
	return api.BadRequestf("unknown database operation %q", req.Op)
}

// planDatabasePut plans a change to a database's settings or copies, including
// the removal of copies. old is the zero value for a new database.
func planDatabasePut(p *plan, old tables.Database, req api.DatabaseRequest) error {
	put := command.DatabaseChange{Name: req.Name, Verify: req.Verify, TestMailbox: req.TestMailbox}
	isAdd := req.Op == ops.Add || req.Op == ops.CopyAdd
	for _, c := range req.Copies {
		c.Addr = planner.Unredact(old, c)
		switch isKnown := old.Copy(c.Name) != nil; {
		case !isKnown && !isAdd:
			return noSuchCopy(old, c.Name)
		case req.Op == ops.CopyRemove:
			put.RemoveCopies = append(put.RemoveCopies, c.Name)
			continue
		case isKnown && isAdd: // a repeated add must change nothing, and zero keeps the stored time
			c.DataThrough = 0
		case isKnown && c.Live && old.Copy(c.Name).Live && c.Addr != old.Copy(c.Name).Addr && !req.KeepLive:
			// The setting was probably carried over, and the new server may be empty.
			c.Live = false
			p.Warnf("copy %s has a new address, so it is no longer assumed to be live; once it is in sync, run: %s",
				c.Name, phrase.ShellCommand("mailraft database copy set", old.Name, c.Name, "--replication", "live"))
		}
		put.Copies = append(put.Copies, c)
	}

	opts := commandOptions(req.Force)
	opts.Confirm = p.confirmation(req.Confirm)
	result, err := planner.PlanDatabase(p.plannerInput(p.ctx, p.view), req.Op, put, opts)
	p.Extend(&result)
	return err
}

// planActivationSuspension plans to suspend or resume automatic activation for
// the copies in req, or for the whole database if req doesn't list any.
func planActivationSuspension(p *plan, d tables.Database, req api.DatabaseRequest) error {
	op := ops.Suspend
	if req.Op == ops.ResumeActivation {
		op = ops.Resume
	}

	change := command.DatabaseChange{Op: req.Op, Name: d.Name, By: req.By, Reason: req.Reason}
	addItem := func(kind ops.Object, name string, suspension *api.Stop) {
		item := newItem(kind, name, op)
		if op == ops.Resume && suspension == nil {
			item = skipItem(item, "automatic activation is not suspended")
		}
		p.AddItems(item)
	}

	if len(req.Copies) == 0 {
		addItem(ops.Database, d.Name, d.Suspended)
	}
	for _, c := range req.Copies {
		known := d.Copy(c.Name)
		if known == nil {
			return noSuchCopy(d, c.Name)
		}
		addItem(ops.Copy, d.Name+"/"+c.Name, known.Suspended)
		change.Copies = append(change.Copies, api.Copy{Name: c.Name})
	}

	p.AddStep(command.KindDatabase, change)
	return nil
}
