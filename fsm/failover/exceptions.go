package failover

import (
	"fmt"

	"mailraft/fsm/command"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A report can have exceptions: mailboxes that are not complete up to its time (tables.Exceptions). Copy.DataThrough is then
// the time of the earliest exception, so it stays true for every mailbox, and all rules about it hold. The later times only
// spare some recipients the older mail when this copy is activated. A copy that is filled from this one does not inherit them.

// applyExceptions records a report about copy x whose time, began, holds only for the healthy mailboxes.
func applyExceptions(t *tables.Tx, e *databaseEdit, x *tables.Copy, source tables.Copy, began mail.Time, c command.DatabaseChange) {
	r := e.ReplicationOf(x.Name)

	// The healthy mailboxes are treated like a copy of their own, which keeps its time while they are the same ones.
	healthy := *x
	if r.Exceptions != nil && r.HealthyDigest == c.HealthyDigest {
		healthy.DataThrough = r.HealthyThrough
	}
	applyReportedTime(t, e, &healthy, source, began)

	if earliest := min(c.Exceptions.Earliest, healthy.DataThrough); earliest > 0 && c.Run.Damage == tables.Undamaged {
		withoutWarnings := &databaseEdit{Database: e.Database}
		applyReportedTime(t, withoutWarnings, x, source, earliest)
	} else {
		x.DataThrough = 0
	}

	// Up to its time, an exception has the mail of the source. That is all mail only if the source was active then.
	exceptions := *c.Exceptions
	exceptions.Earliest, exceptions.Named = x.DataThrough, nil
	for _, m := range c.Exceptions.Named[:min(len(c.Exceptions.Named), tables.NamedMax)] {
		if !hasStayedActive(&e.Database, source, m.Through) {
			m.Through = 0
		}
		m.Through = max(min(m.Through, healthy.DataThrough), x.DataThrough)
		exceptions.Named = append(exceptions.Named, m)
	}
	r.Exceptions, r.HealthyThrough = &exceptions, healthy.DataThrough

	// If the proposer has left the set out although it has changed, the set becomes empty, and the next report brings it.
	if r.HealthyDigest != c.HealthyDigest {
		r.HealthyDigest = c.Healthy.Digest()
		t.PutHealthyMailboxes(e.Name, x.Name, c.Healthy)
	}
}

// MissingSince returns from when on mail must be sent again if a copy of the database is activated now. The operator
// may know up to when the copy is complete, and gives that time as through. If through is zero, the reports of the
// copy's replication and health count. If nothing is known, all mail in the Safety Net must be sent.
//
// The operator's time does not make an exception more complete, because it may be the one that "database show" has printed.
func MissingSince(t tables.Tables, d tables.Database, name string, through, now mail.Time) Start {
	r := d.ReplicationOf(name)
	if r.Exceptions == nil {
		return findStart(t, d, name, through, now)
	}

	all := findStart(t, d, name, 0, now)
	if through == 0 {
		through = max(r.HealthyThrough, all.Through)
	}
	s := findStart(t, d, name, through, now)
	s.HasExpiredException = all.BeyondSafetyNet

	// A disabled account may be older than the Safety Net for ever. That must not end each failover with a gap.
	if r.Exceptions.Disabled == r.Exceptions.Count {
		all.At = max(all.At, safetynet.HeldSince(t, d.Name, now))
	}
	if s.At <= all.At {
		return s
	}

	s.Earliest = all.At
	s.Spared = &tables.Spared{Copy: name, Digest: r.HealthyDigest, Before: s.At, Naming: r.Exceptions.Naming}
	for _, m := range r.Exceptions.Named {
		if m.Through != 0 {
			m.Through = min(findStart(t, d, name, m.Through, now).At, s.At)
			s.Spared.Named = append(s.Spared.Named, m)
		}
	}
	s.Text += fmt.Sprintf("; mail before %s is resubmitted only for exceptions (%d) and unlisted addresses", s.At, r.Exceptions.Count)
	return s
}
