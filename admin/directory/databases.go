package directory

import (
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/admin/planning"
	"mailraft/admin/view"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail/ops"
	"mailraft/internal/phrase"
)

// PlanDatabase plans a command that changes a database's settings or copies. If
// op is ops.Add or ops.CopyAdd, it's idempotent, but fails if the database or
// copy already exists with different settings.
func PlanDatabase(c Cluster, op ops.Op, put command.DatabaseChange, opts Options) (planning.Plan, error) {
	old, _ := c.View.Database(put.Name)
	d := newDraft(c, opts) // domains inherit Verify, so this can change the directory too
	if err := putDatabase(&d.Plan, c, d.verifyCheck, put); err != nil {
		return planning.Plan{}, err
	}

	// An add must not modify an existing database or copy. putDatabase has
	// added an item for each one in the request, whose action is ops.Add if
	// it's new, ops.Set if it would change, and otherwise ops.None.
	for _, item := range d.Items {
		switch {
		case op == ops.Add && old.Name != "" && planning.IsChange(item):
			return planning.Plan{}, api.Conflictf("database %s already exists with different settings", old.Name)
		case op == ops.CopyAdd && item.Action == ops.Set:
			return planning.Plan{}, api.Conflictf("copy %s already exists with different settings; use copy set to change it", item.Name)
		}
	}

	if err := checkUnreplicated(&d.Plan, old, put, opts.Confirm); err != nil {
		return planning.Plan{}, err
	}
	if err := d.checkRoutes(api.Document{}); err != nil {
		return planning.Plan{}, err
	}
	err := d.finishPlan()
	return d.Plan, err
}

// Unredact returns c's address, or the one stored in d if c only repeats what
// the API showed of it.
func Unredact(d tables.Database, c api.Copy) directory.Addr {
	if stored := d.Copy(c.Name); stored != nil && stored.Addr.Redacted() == c.Addr {
		return stored.Addr
	}
	return c.Addr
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
func checkUnreplicated(p *planning.Plan, d tables.Database, put command.DatabaseChange, confirm planning.Confirmation) error {
	for _, u := range abandonedMailboxes(d, put) {
		loss := api.DescribeUnreplicated(u)
		if confirm.Covers(d.Name) {
			p.Warn(loss)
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
func putDatabase(p *planning.Plan, cluster Cluster, check *verifyCheck, put command.DatabaseChange) error {
	old, exists := cluster.View.Database(put.Name)
	for _, c := range put.Copies {
		if stored := old.Copy(c.Name); stored != nil && stored.Addr == c.Addr {
			continue
		}
		if err := c.Addr.CheckNoLogin(); err != nil {
			return api.BadRequestf("copy %s of %s: %v", c.Name, put.Name, err)
		}
		if c.Addr.IsRedacted() {
			return api.BadRequestf("copy %s of %s: %q has a placeholder for a login or query; remove it", c.Name, put.Name, c.Addr)
		}
	}

	put.Op = ops.Put
	parameterSteps := slices.DeleteFunc(slices.Clone(p.Steps), func(st planning.Step) bool { return st.Kind != command.KindConfigure })
	results, err := cluster.Try(append(parameterSteps, planning.Step{Kind: command.KindDatabase, Body: put}))
	if err != nil {
		return err
	}
	// Try returns a rejection as an error, but can also return too few
	// results. It stops early if entries applied in the meantime make it read
	// inconsistent rows.
	if len(results) <= len(parameterSteps) {
		return api.Unavailablef("the cluster state changed during the request; try again")
	}
	next := *results[len(parameterSteps)].Database

	if err := check.recordAndCheckDatabase(old, next); err != nil {
		return err
	}

	// The database's own item is left out if put only concerns the copies of an
	// existing database.
	firstItem := len(p.Items)
	hasSettings := put.Verify != nil || put.TestMailbox != nil
	hasCopies := len(put.Copies)+len(put.RemoveCopies) > 0
	if !exists || hasSettings || !hasCopies {
		p.AddItems(planning.AddOrSetItem(api.ChangeItem{
			Kind: ops.Database, Name: next.Name, From: formatDatabaseSettings(old), To: formatDatabaseSettings(next),
		}, exists))
	}
	for _, name := range put.RemoveCopies {
		p.AddItems(api.ChangeItem{Kind: ops.Copy, Name: next.Name + "/" + name, Action: ops.Remove, From: formatCopy(old, name)})
	}

	var changed []api.Copy
	for _, c := range put.Copies {
		item := api.ChangeItem{Kind: ops.Copy, Name: next.Name + "/" + c.Name, From: formatCopy(old, c.Name), To: formatCopy(next, c.Name)}
		item = planning.AddOrSetItem(item, old.Copy(c.Name) != nil)
		p.AddItems(item)
		if planning.IsChange(item) {
			changed = append(changed, *next.Copy(c.Name))
		}
	}

	if slices.ContainsFunc(p.Items[firstItem:], planning.IsChange) {
		if hasCopies {
			put.IfVersion = cluster.View.VersionOf(ops.Database, put.Name)
		}
		p.AddStep(command.KindDatabase, put)
		WarnFullResubmit(p, cluster, next, changed...)
		warnSMTPCopies(p, old, next)
	}
	return nil
}

// warnSMTPCopies warns about each SMTP copy that next can fail over from, unless
// that was already true of old.
func warnSMTPCopies(p *planning.Plan, old, next tables.Database) {
	isAtRisk := func(d tables.Database, name string) bool {
		c := d.Copy(name)
		return c != nil && len(d.Copies) > 1 && c.Addr.IsSMTP()
	}
	for _, c := range next.Copies {
		if isAtRisk(next, c.Name) && !isAtRisk(old, c.Name) {
			p.Warnf("database %s: copy %s uses SMTP, where 250 only means queued, so a failover may not resubmit "+
				"mail that is stuck in that server's own queue; use LMTP if you can", next.Name, c.Name)
		}
	}
}

// RemoveDatabase adds the removal of d to p.
func RemoveDatabase(p *planning.Plan, d tables.Database) {
	var copies []string
	for _, c := range d.Copies {
		copies = append(copies, c.Name+": "+c.Text())
	}
	p.AddItemAndStep(api.ChangeItem{Kind: ops.Database, Name: d.Name, Action: ops.Remove, From: strings.Join(copies, ", ")},
		command.KindDatabase, command.DatabaseChange{Op: ops.Remove, Name: d.Name})
}

// WarnFullResubmit warns about any of the given copies whose data-through time
// is unknown. Failing over to such a copy would redeliver all of the database's
// mail in the Safety Net, giving users duplicates. There's no warning for a
// copy that's active or live, or if mailraft can tell which messages the copy
// already has.
func WarnFullResubmit(p *planning.Plan, cluster Cluster, d tables.Database, copies ...api.Copy) {
	doc := view.Database(cluster.View, d)
	for _, c := range copies {
		if view.ResubmitsAll(cluster.View, d, c) {
			p.Warn(doc.DescribeResends(c, cluster.CountDeliveries(cluster.View, d.Name)))
		}
	}
}
