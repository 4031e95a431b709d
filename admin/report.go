package admin

import (
	"slices"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/failover"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// planCopyReport plans to record a report of the program that replicates mailboxes between the copies of a
// database. The report says up to which time a passive copy is complete. After a failover to that copy, only
// the mail since about that time must be sent again.
// That time is called DataThrough. A report may also list mailboxes that could not be replicated, and needs no time
// then. A report about the active copy, which gets the mail itself, changes nothing.
//
// Mailbox servers get the reply, and are less trusted than administrators. So the reply must say nothing
// about the boundary except for the names and times of the copies.
func planCopyReport(p *plan, order api.CopyReport) error {
	d, err := p.findDatabase()
	if err != nil {
		return err
	}

	if order.DataThrough.IsZero() && len(order.Failed) == 0 && order.RunState == (api.RunState{}) {
		return api.BadRequestf("data_through is required: the time as of which the copy is in sync")
	}
	if !slices.Contains([]tables.Damage{tables.Undamaged, tables.RolledBack, tables.Emptied}, order.Damage) {
		return api.BadRequestf("damage must be %q or %q", tables.RolledBack, tables.Emptied)
	}
	if order.Healthy.Len() > tables.HealthyMax {
		return api.BadRequestf("healthy is limited to %d names; omit the rest", tables.HealthyMax)
	}
	if order.Compared != nil && len(order.Compared.Mailboxes) > tables.ComparedMax {
		return api.BadRequestf("compared is limited to %d mailboxes; omit the rest", tables.ComparedMax)
	}
	if err := completeReport(d, &order); err != nil {
		return err
	}

	c := d.Copy(order.Copy)
	through := order.DataThrough.Of(p.now)
	item := api.ChangeItem{
		Kind:   ops.Copy,
		Name:   d.Name + "/" + c.Name,
		Action: ops.Report,
		From:   c.DataThrough.String(),
		To:     through.String(),
	}

	record := d.ReplicationOf(c.Name)
	hadFailures := record.Failures > 0 || record.Exceptions != nil // the report clears them
	hasFailures := len(order.Failed) > 0 || order.Exceptions != nil || hadFailures
	hasQuarantine := order.Quarantine != nil || d.Quarantine != nil
	switch {
	case c.Name == d.Active:
		item = skipItem(item, "it is the active copy; if it was restored, activate it with data-through")
	case through == c.DataThrough && !hasFailures && !hasQuarantine && order.RunState == (api.RunState{}):
		item.Action = ops.None
	}
	p.add(item)

	change := command.DatabaseChange{
		Op:         ops.Report,
		Name:       d.Name,
		Copies:     []api.Copy{{Name: c.Name, DataThrough: through}},
		From:       order.From,
		Failures:   len(order.Failed),
		Run:        order.RunState,
		Compared:   order.Compared,
		Quarantine: order.Quarantine.Shorten(),
	}
	for _, f := range order.Failed[:min(len(order.Failed), failover.FailedMax)] { // keeps the log entry small
		change.Failed = append(change.Failed, api.FailedMailbox{Mailbox: tables.Short(f.Mailbox), Error: tables.Short(f.Error)})
	}
	for _, u := range order.Unreplicated[:min(len(order.Unreplicated), len(d.Copies))] {
		if d.Copy(u.Copy) == nil {
			return noSuchCopy(d, u.Copy)
		}
		change.Unreplicated = append(change.Unreplicated, u.Shorten())
	}
	if order.Exceptions != nil {
		change.Exceptions, change.HealthyDigest = shortenExceptions(*order.Exceptions), order.Healthy.Digest()
		if change.HealthyDigest != record.HealthyDigest {
			change.Healthy = order.Healthy
		}
	}
	p.addStep(command.KindDatabase, change)
	return nil
}

// shortenExceptions limits the size of a report in the log. An exception that is left out gets the earliest time.
func shortenExceptions(x api.Exceptions) *api.Exceptions {
	x.Named = slices.DeleteFunc(x.Named, func(m api.Exception) bool { return tables.Short(m.Mailbox) != m.Mailbox })
	x.Named = x.Named[:min(len(x.Named), tables.NamedMax)]
	x.Naming.Delimiters = tables.Short(x.Naming.Delimiters)
	return &x
}

// completeReport adds the names that a report may leave out if the database has two copies. It
// returns an error unless the report then names two different copies.
func completeReport(d tables.Database, order *api.CopyReport) error {
	for _, name := range []string{order.Copy, order.From} {
		if name != "" && d.Copy(name) == nil {
			return noSuchCopy(d, name)
		}
	}

	findOther := func(name string) string {
		return d.Copies[slices.IndexFunc(d.Copies, func(c api.Copy) bool { return c.Name != name })].Name
	}
	switch {
	case len(d.Copies) < 2:
		return api.Conflictf("database %s has no passive copy", d.Name)
	case len(d.Copies) > 2 && (order.Copy == "" || order.From == ""):
		return api.Conflictf(
			"database %s has %d copies, so the report must specify the synced copy and its source: %s", d.Name, len(d.Copies),
			mail.ShellCommand("mailraft database report", d.Name, "--copy", "NAME", "--from", "NAME", "--data-through", "TIME"))
	case order.Copy == "" && order.From == "":
		order.Copy, order.From = findOther(d.Active), d.Active
	case order.Copy == "":
		order.Copy = findOther(order.From)
	case order.From == "":
		order.From = findOther(order.Copy)
	case order.Copy == order.From:
		return api.BadRequestf("copy %s cannot be synced from itself; specify the other copy as the source", order.Copy)
	}
	return nil
}
