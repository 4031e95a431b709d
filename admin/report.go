package admin

import (
	"slices"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/failover"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
	"mailraft/internal/phrase"
)

// planCopyReport plans recording a report from the program that replicates a
// database's mailboxes from one copy (req.From) to another (req.Copy). Reports
// about the active copy are ignored, since it receives mail directly.
//
// The main fact in a report is the copy's data-through time. After a failover
// to that copy, only mail delivered since about then has to be resubmitted. A
// report with Failed or RunState may omit the time. The recorded one is then
// kept, unless the RunState reports Damage. The optional fields are:
//   - Failed: mailboxes that couldn't be replicated, and the errors
//   - RunState (embedded): other news, such as the progress of the initial
//     sync, or Damage if the copy is missing old mail
//   - Exceptions: mailboxes that are behind the data-through time
//   - Healthy: if there are exceptions, the remaining mailboxes, since any
//     address not listed here might lead to one that's behind
//   - Compared: mailboxes found to be identical before a switchover, whose
//     earlier mail needn't be resubmitted
//   - Quarantine: mail that was set aside because it's unclear whether it was
//     lost or deleted
//   - Unreplicated: for each copy, the mailboxes that exist only there
//
// The response goes to mailbox servers, which are less trusted than
// administrators. It must not reveal anything about the cluster beyond the
// copies' names and times.
func planCopyReport(p *plan, req api.CopyReport) error {
	d, err := p.requestedDatabase()
	if err != nil {
		return err
	}

	if req.DataThrough.IsZero() && len(req.Failed) == 0 && req.RunState == (api.RunState{}) {
		return api.BadRequestf("data_through is required: the time as of which the copy is in sync")
	}
	if !slices.Contains([]tables.Damage{tables.Undamaged, tables.RolledBack, tables.Emptied}, req.Damage) {
		return api.BadRequestf("damage must be %q or %q", tables.RolledBack, tables.Emptied)
	}
	if req.Healthy.Len() > tables.MaxHealthy {
		return api.BadRequestf("healthy is limited to %d names; omit the rest", tables.MaxHealthy)
	}
	if req.Compared != nil && len(req.Compared.Mailboxes) > tables.MaxCompared {
		return api.BadRequestf("compared is limited to %d mailboxes; omit the rest", tables.MaxCompared)
	}
	if err := fillCopyNames(d, &req); err != nil {
		return err
	}

	c := d.Copy(req.Copy)
	through := req.DataThrough.Resolve(p.now)
	item := api.ChangeItem{
		Kind:   ops.Copy,
		Name:   d.Name + "/" + c.Name,
		Action: ops.Report,
		From:   c.DataThrough.String(),
		To:     through.String(),
	}

	// Decide whether the report is worth a log entry. Even if its time is
	// unchanged, it may add failures or quarantined mail, or clear those that
	// earlier reports stored. Compared and Unreplicated are only recorded along
	// with other news.
	stored := d.ReplicationOf(c.Name)
	hadFailures := stored.Failures > 0 || stored.Exceptions != nil
	affectsFailures := len(req.Failed) > 0 || req.Exceptions != nil || hadFailures
	affectsQuarantine := req.Quarantine != nil || d.Quarantine != nil
	switch {
	case c.Name == d.Active:
		item = skipItem(item, "it is the active copy; if it was restored, activate it with data-through")
	case through == c.DataThrough && !affectsFailures && !affectsQuarantine && req.RunState == (api.RunState{}):
		item.Action = ops.None
	}
	p.AddItems(item)

	change := command.DatabaseChange{
		Op:         ops.Report,
		Name:       d.Name,
		Copies:     []api.Copy{{Name: c.Name, DataThrough: through}},
		From:       req.From,
		Failures:   len(req.Failed),
		Run:        req.RunState,
		Compared:   req.Compared,
		Quarantine: req.Quarantine.Shorten(),
	}
	for _, f := range req.Failed[:min(len(req.Failed), failover.MaxFailedMailboxes)] { // keep the log entry small
		change.Failed = append(change.Failed, api.FailedMailbox{Mailbox: tables.Sanitize(f.Mailbox), Error: tables.Sanitize(f.Error)})
	}
	for _, u := range req.Unreplicated[:min(len(req.Unreplicated), len(d.Copies))] {
		if d.Copy(u.Copy) == nil {
			return noSuchCopy(d, u.Copy)
		}
		change.Unreplicated = append(change.Unreplicated, u.Shorten())
	}
	if req.Exceptions != nil {
		change.Exceptions, change.HealthyDigest = shortenExceptions(*req.Exceptions), req.Healthy.Digest()
		// The set of healthy mailboxes can be large, so if the same set is
		// already stored, send only its digest. If the stored set changes in
		// the meantime, no mailbox counts as healthy until the next report.
		if change.HealthyDigest != stored.HealthyDigest {
			change.Healthy = req.Healthy
		}
	}
	// The step isn't committed if the item was skipped or its action is ops.None.
	p.AddStep(command.KindDatabase, change)
	return nil
}

// shortenExceptions trims x to keep the log entry small. x.Named gives
// individual data-through times for some of the mailboxes that are behind.
// Dropping one is safe, because it then falls back to x.Earliest, which holds
// for all of them. We drop a name that Sanitize would alter, since the result
// would no longer identify the mailbox.
func shortenExceptions(x api.Exceptions) *api.Exceptions {
	x.Named = slices.DeleteFunc(x.Named, func(m api.Exception) bool { return tables.Sanitize(m.Mailbox) != m.Mailbox })
	x.Named = x.Named[:min(len(x.Named), tables.MaxNamed)]
	x.Naming.Delimiters = tables.Sanitize(x.Naming.Delimiters)
	return &x
}

// fillCopyNames fills in req.Copy and req.From, which are optional if the
// database has exactly two copies. It returns an error unless they end up
// naming two different copies of d.
func fillCopyNames(d tables.Database, req *api.CopyReport) error {
	for _, name := range []string{req.Copy, req.From} {
		if name != "" && d.Copy(name) == nil {
			return noSuchCopy(d, name)
		}
	}

	otherCopy := func(name string) string {
		return d.Copies[slices.IndexFunc(d.Copies, func(c api.Copy) bool { return c.Name != name })].Name
	}
	switch {
	case len(d.Copies) < 2:
		return api.Conflictf("database %s has no passive copy", d.Name)
	case len(d.Copies) > 2 && (req.Copy == "" || req.From == ""):
		return api.Conflictf(
			"database %s has %d copies, so the report must specify the synced copy and its source: %s", d.Name, len(d.Copies),
			phrase.ShellCommand("mailraft database report", d.Name, "--copy", "NAME", "--from", "NAME", "--data-through", "TIME"))
	case req.Copy == "" && req.From == "":
		req.Copy, req.From = otherCopy(d.Active), d.Active
	case req.Copy == "":
		req.Copy = otherCopy(req.From)
	case req.From == "":
		req.From = otherCopy(req.Copy)
	case req.Copy == req.From:
		return api.BadRequestf("copy %s cannot be synced from itself; specify the other copy as the source", req.Copy)
	}
	return nil
}
