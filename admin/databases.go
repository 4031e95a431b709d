package admin

import (
	"cmp"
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

// This file answers the requests that show and set up mailbox databases. A database is a group of mailboxes
// that is stored in one or more copies, usually on different mailbox servers. Only the active copy gets mail.
//
// To activate a copy means to make it the active one. This happens automatically if the active copy fails, unless
// an administrator has suspended activation. The mail that the new copy may lack is then sent again from the Safety
// Net, which keeps delivered mail. Copy.DataThrough is the time up to which a copy has all mail, or 0 if unknown.

func showDatabase(r *http.Request, v *tables.View, as api.AsOf) (api.One[api.Database], error) {
	d, ok := v.Database(r.PathValue("name"))
	return showObject(r, as, "database", view.Database(v, d), ok)
}

// findDatabase returns the database that the path names.
func findDatabase(r *http.Request, v *tables.View) (tables.Database, error) {
	d, ok := v.Database(r.PathValue("name"))
	if !ok {
		return d, api.NotFoundf("there is no database %q", r.PathValue("name"))
	}
	return d, nil
}

func noSuchCopy(d tables.Database, name string) error {
	return api.NotFoundf("database %s has no copy %q", d.Name, name)
}

// planDatabase plans to add, change or remove a database, or some of its copies.
func (s *Server) planDatabase(r *http.Request, v *tables.View, order api.DatabaseOrder) (p plan, err error) {
	old, exists := v.Database(order.Name)
	next := withSettings(old, order.Verify, order.TestMailbox)
	switch {
	case order.Op == ops.Add && exists:
		return p, api.Problemf(http.StatusConflict, "there is already a database %s", old.Name)
	case order.Op == ops.Add:
		// A name is valid if a mailbox could refer to it.
		if err := (api.Mailbox{Address: "x@x", Database: order.Name}).Validate(); err != nil {
			return p, api.Problemf(http.StatusUnprocessableEntity, "%v", err)
		}
		p.add(api.ChangeItem{Kind: ops.Database, Name: order.Name, Action: ops.Add, To: formatSettings(next)})
	case !exists:
		return p, api.NotFoundf("there is no database %q", order.Name)
	case order.Op == ops.Set:
		return s.newVerifyCheck(r, v).planSettings(old, next, order.Order)
	case order.Op == ops.Remove:
		var copies []string
		for _, c := range old.Copies {
			copies = append(copies, c.Name+": "+c.Text())
		}
		p.add(api.ChangeItem{Kind: ops.Database, Name: old.Name, Action: ops.Remove, From: strings.Join(copies, ", ")})
	case order.Op == ops.SuspendActivation || order.Op == ops.ResumeActivation:
		return planActivationStop(old, order)
	case !slices.Contains([]ops.Op{ops.CopyAdd, ops.CopySet, ops.CopyRemove}, order.Op):
		return p, api.BadRequestf("there is no operation %q for databases", order.Op)
	case len(order.Copies) == 0:
		return p, api.BadRequestf("%s needs at least one copy", order.Op)
	}
	if exists {
		order.Name = old.Name
	}
	err = s.planCopies(&p, v, old, order)
	return p, err
}

// planCopies adds the changes of copies to a plan, and the command for the whole order. It builds the database
// as it will be, in order to warn about the risks of the new and changed copies.
func (s *Server) planCopies(p *plan, v *tables.View, old tables.Database, order api.DatabaseOrder) error {
	next := tables.Database{
		Name:        order.Name,
		Active:      old.Active,
		Replication: old.Replication,
		Copies:      slices.Clone(old.Copies),
	}
	var changed []api.Copy
	for _, c := range order.Copies {
		item, err := describeCopyChange(old, order.Op, c)
		if err != nil {
			return err
		}
		item.Name = order.Name + "/" + c.Name
		p.add(item)
		if item.Action == ops.Remove {
			continue
		}
		if known := next.Copy(c.Name); known != nil {
			c.DataThrough = keepDataThrough(*known, c)
			*known = c
		} else {
			next.Copies = append(next.Copies, c)
		}
		next.Active = cmp.Or(next.Active, c.Name) // the first copy of a database becomes active
		changed = append(changed, c)
	}
	p.warnings = warnRisks(v.Params(), []tables.Database{{Name: order.Name, Copies: changed}})
	p.warnings = append(p.warnings, s.warnResends(v, next, changed)...)
	next = withSettings(next, order.Verify, order.TestMailbox)
	p.addStep(command.KindDatabase, command.DatabaseChange{
		Op:          order.Op,
		Name:        order.Name,
		Copies:      order.Copies,
		By:          order.By,
		Reason:      order.Reason,
		Verify:      next.Verify,
		TestMailbox: next.TestMailbox,
	})
	return nil
}

// warnResends returns a warning for each of the given copies of which it is unknown which mail it has. A failover
// to such a copy would send all delivered mail in the Safety Net again, and users would get duplicates.
func (s *Server) warnResends(v *tables.View, d tables.Database, copies []api.Copy) (warnings []string) {
	doc := view.Database(v, d)
	for _, c := range copies {
		if view.ResendsAll(v, d, c) {
			warnings = append(warnings, doc.DescribeResends(c, s.reporter.CountDeliveries(v, d.Name)))
		}
	}
	return warnings
}

// planActivationStop suspends or resumes automatic activation, of some copies or of the whole
// database.
func planActivationStop(d tables.Database, order api.DatabaseOrder) (p plan, err error) {
	op := ops.Suspend
	if order.Op == ops.ResumeActivation {
		op = ops.Resume
	}
	change := command.DatabaseChange{Op: order.Op, Name: d.Name, By: order.By, Reason: order.Reason}
	addItem := func(kind ops.Object, name string, stop *api.Stop) {
		item := api.ChangeItem{Kind: kind, Name: name, Action: op}
		if op == ops.Resume && stop == nil {
			skipItem(&item, "its activation is not suspended")
		}
		p.add(item)
	}
	if len(order.Copies) == 0 {
		addItem(ops.Database, d.Name, d.Suspended)
	}
	for _, c := range order.Copies {
		known := d.Copy(c.Name)
		if known == nil {
			return plan{}, noSuchCopy(d, c.Name)
		}
		addItem(ops.Copy, d.Name+"/"+c.Name, known.Suspended)
		change.Copies = append(change.Copies, api.Copy{Name: c.Name})
	}
	p.addStep(command.KindDatabase, change)
	return p, nil
}

// describeCopyChange returns the item for a change of a copy, without its name.
func describeCopyChange(d tables.Database, op ops.Op, c api.Copy) (api.ChangeItem, error) {
	known := d.Copy(c.Name)
	needsCopy := op == ops.CopySet || op == ops.CopyRemove
	switch {
	case known == nil && needsCopy:
		return api.ChangeItem{}, noSuchCopy(d, c.Name)
	case known == nil:
		return api.ChangeItem{Kind: ops.Copy, Action: ops.Add, To: c.Text()}, nil
	case op == ops.CopyRemove:
		return api.ChangeItem{Kind: ops.Copy, Action: ops.Remove, From: known.Text()}, nil
	case op == ops.CopySet:
		c.DataThrough = keepDataThrough(*known, c)
		return setItem(api.ChangeItem{Kind: ops.Copy, From: known.Text(), To: c.Text()}), nil
	}
	return api.ChangeItem{}, api.Problemf(http.StatusConflict, "database %s already has a copy %s; change it with copy set", d.Name, c.Name)
}

// keepDataThrough returns the time up to which a changed copy c is known to be complete. The known time belongs
// to the server. So with the same address, it stays unless c gives a time. With another address, it is dropped if c
// only repeats it. Any other time in c is the administrator's own statement, and counts.
func keepDataThrough(old, c api.Copy) mail.Time {
	switch {
	case c.Addr == old.Addr && c.DataThrough == 0:
		return old.DataThrough
	case c.Addr != old.Addr && c.DataThrough == old.DataThrough:
		return 0
	}
	return c.DataThrough
}
