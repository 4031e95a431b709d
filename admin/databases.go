package admin

import (
	"net/http"
	"slices"
	"strings"

	"mailraft/admin/api"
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
		p.removeDatabase(old)
		return nil
	case ops.SuspendActivation, ops.ResumeActivation:
		return planActivationSuspension(p, old, req)
	}
	return api.BadRequestf("unknown database operation %q", req.Op)
}

// planDatabasePut plans a change to a database's settings or copies, including
// the removal of copies. old is the zero value for a new database. Adding is
// idempotent, but fails if the database or copy already exists with different
// settings.
func planDatabasePut(p *plan, old tables.Database, req api.DatabaseRequest) error {
	put := command.DatabaseChange{Name: req.Name, Verify: req.Verify, TestMailbox: req.TestMailbox}
	isAdd := req.Op == ops.Add || req.Op == ops.CopyAdd
	for _, c := range req.Copies {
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
			p.warnf("copy %s has a new address, so it is no longer assumed to be live; once it is in sync, run: %s",
				c.Name, phrase.ShellCommand("mailraft database copy set", old.Name, c.Name, "--replication", "live"))
		}
		put.Copies = append(put.Copies, c)
	}

	// Domains inherit Verify, so this can change the directory too.
	d := &directoryPlan{plan: p, force: req.Force, verifyCheck: newVerifyCheck(p.call)}
	if err := p.putDatabase(d.verifyCheck, put); err != nil {
		return err
	}

	// An add must not modify an existing database or copy. putDatabase has
	// added an item for each one in the request, whose action is ops.Add if
	// it's new, ops.Set if it would change, and otherwise ops.None.
	for _, item := range p.items {
		switch {
		case req.Op == ops.Add && old.Name != "" && isChange(item):
			return api.Conflictf("database %s already exists with different settings", old.Name)
		case req.Op == ops.CopyAdd && item.Action == ops.Set:
			return api.Conflictf("copy %s already exists with different settings; use copy set to change it", item.Name)
		}
	}

	if err := p.checkUnreplicated(old, put, req.Confirm); err != nil {
		return err
	}
	if err := d.checkRoutes(api.Document{}); err != nil {
		return err
	}
	return d.finishPlan()
}

// abandonedMailboxes returns the mailboxes that exist only on the servers that
// put removes from d, either with their copy or by giving it a new address.
// These often belong to disabled accounts, which Dovecot can't replicate.
func abandonedMailboxes(d tables.Database, put command.DatabaseChange) (abandoned []*tables.Unreplicated) {
	for _, c := range d.Copies {
		isRemoved := slices.Contains(put.RemoveCopies, c.Name)
		isMoved := slices.ContainsFunc(put.Copies, func(next api.Copy) bool { return next.Name == c.Name && next.Addr != c.Addr })
		if u := d.ReplicationOf(c.Name).Unreplicated; u != nil && (isRemoved || isMoved) {
			abandoned = append(abandoned, u)
		}
	}
	return abandoned
}

// checkUnreplicated requires confirmation if put abandons any mailboxes.
func (p *plan) checkUnreplicated(d tables.Database, put command.DatabaseChange, confirmation string) error {
	for _, u := range abandonedMailboxes(d, put) {
		loss := api.DescribeUnreplicated(u)
		if p.isConfirmed(confirmation, d.Name) {
			p.warn(loss)
			continue
		}

		advice := "activate that copy and enable the accounts until they have been replicated, or discard the mailboxes with"
		if len(put.RemoveCopies) == 0 {
			advice = "they will be lost unless the new address reaches the same mail store; to proceed, add"
		}
		return api.Forbiddenf("%s; %s %s", loss, advice, phrase.ShellCommand("--confirm", d.Name))
	}
	return nil
}

// putDatabase adds put to the plan. Rather than duplicating the state machine's
// validation, it simulates the command and describes how the result differs
// from the current database. An import may already have added parameter changes
// to the plan. Those are simulated first, since the hold time, for example,
// limits a copy's lag.
//
// If put enables recipient verification, putDatabase uses check to test that
// the mailbox server can tell real recipients from made-up ones. check
// remembers the new settings for the rest of the plan, and collects warnings
// for the caller to add.
func (p *plan) putDatabase(check *verifyCheck, put command.DatabaseChange) error {
	put.Op = ops.Put
	parameterSteps := slices.DeleteFunc(slices.Clone(p.steps), func(st step) bool { return st.kind != command.KindConfigure })
	results, err := p.trySteps(append(parameterSteps, step{kind: command.KindDatabase, body: put}))
	if err != nil {
		return err
	}
	// trySteps returns a rejection as an error, but can also return too few
	// results. It stops early if entries applied in the meantime make it read
	// inconsistent rows.
	if len(results) <= len(parameterSteps) {
		return api.Problemf(http.StatusServiceUnavailable, "the cluster state changed during the request; try again")
	}
	next := *results[len(parameterSteps)].Database

	old, exists := p.view.Database(put.Name)
	if err := check.recordAndCheckDatabase(old, next); err != nil {
		return err
	}

	// The database's own item is left out if put only concerns the copies of an
	// existing database.
	firstItem := len(p.items)
	hasSettings := put.Verify != nil || put.TestMailbox != nil
	hasCopies := len(put.Copies)+len(put.RemoveCopies) > 0
	if !exists || hasSettings || !hasCopies {
		p.addItems(addOrSetItem(api.ChangeItem{
			Kind: ops.Database, Name: next.Name, From: formatDatabaseSettings(old), To: formatDatabaseSettings(next),
		}, exists))
	}
	for _, name := range put.RemoveCopies {
		p.addItems(api.ChangeItem{Kind: ops.Copy, Name: next.Name + "/" + name, Action: ops.Remove, From: formatCopy(old, name)})
	}

	var changed []api.Copy
	for _, c := range put.Copies {
		item := api.ChangeItem{Kind: ops.Copy, Name: next.Name + "/" + c.Name, From: formatCopy(old, c.Name), To: formatCopy(next, c.Name)}
		item = addOrSetItem(item, old.Copy(c.Name) != nil)
		p.addItems(item)
		if isChange(item) {
			changed = append(changed, *next.Copy(c.Name))
		}
	}

	if slices.ContainsFunc(p.items[firstItem:], isChange) {
		if hasCopies {
			put.IfVersion = p.view.VersionOf(ops.Database, put.Name)
		}
		p.addStep(command.KindDatabase, put)
		p.warnFullResubmit(next, changed...)
		p.warnSMTPCopies(old, next)
	}
	return nil
}

// warnSMTPCopies warns about each SMTP copy that next can fail over from, unless
// that was already true of old.
func (p *plan) warnSMTPCopies(old, next tables.Database) {
	isAtRisk := func(d tables.Database, name string) bool {
		c := d.Copy(name)
		return c != nil && len(d.Copies) > 1 && strings.HasPrefix(c.Addr, "smtp")
	}
	for _, c := range next.Copies {
		if isAtRisk(next, c.Name) && !isAtRisk(old, c.Name) {
			p.warnf("database %s: copy %s uses SMTP, where 250 only means queued, so a failover may not resubmit "+
				"mail that is stuck in that server's own queue; use LMTP if you can", next.Name, c.Name)
		}
	}
}

func (p *plan) removeDatabase(d tables.Database) {
	var copies []string
	for _, c := range d.Copies {
		copies = append(copies, c.Name+": "+c.Text())
	}
	p.addItemAndStep(api.ChangeItem{Kind: ops.Database, Name: d.Name, Action: ops.Remove, From: strings.Join(copies, ", ")},
		command.KindDatabase, command.DatabaseChange{Op: ops.Remove, Name: d.Name})
}

// formatCopy describes the settings of the named copy, or returns "" if d has
// no such copy.
func formatCopy(d tables.Database, name string) string {
	if c := d.Copy(name); c != nil {
		return c.Text()
	}
	return ""
}

// warnFullResubmit warns about any of the given copies whose data-through time
// is unknown. Failing over to such a copy would redeliver all of the database's
// mail in the Safety Net, giving users duplicates. There's no warning for a
// copy that's active or live, or if mailraft can tell which messages the copy
// already has.
func (p *plan) warnFullResubmit(d tables.Database, copies ...api.Copy) {
	doc := view.Database(p.view, d)
	for _, c := range copies {
		if view.ResubmitsAll(p.view, d, c) {
			p.warn(doc.DescribeResends(c, p.reporter.CountDeliveries(p.view, d.Name)))
		}
	}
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
		p.addItems(item)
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

	p.addStep(command.KindDatabase, change)
	return nil
}
