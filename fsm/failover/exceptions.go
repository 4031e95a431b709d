package failover

import (
	"fmt"

	"mailraft/fsm/command"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A replication report can list exceptions, which are mailboxes that are behind
// the reported time (see tables.Exceptions). Copy.DataThrough then tracks the
// exception that's furthest behind. That keeps it valid for every mailbox, so
// code that relies on it needn't know about exceptions.
//
// The later times of the other mailboxes only serve to let them skip older mail
// when this copy is activated. Copies replicated from this one don't inherit
// them.

// applyExceptions records a report that lists exceptions for target. The
// reported time, runStart, only applies to the healthy mailboxes.
func applyExceptions(t *tables.Tx, e *databaseEdit, target *tables.Copy, source tables.Copy, runStart mail.Time, c command.DatabaseChange) {
	r := e.ReplicationOf(target.Name)

	// Treat the healthy mailboxes as a separate copy. Their previous time
	// carries over as long as the set hasn't changed.
	healthy := *target
	if r.Exceptions != nil && r.HealthyDigest == c.HealthyDigest {
		healthy.DataThrough = r.HealthyThrough
	}
	applyReportedTime(t, e, &healthy, source, runStart)

	if earliest := min(c.Exceptions.Earliest, healthy.DataThrough); earliest > 0 && c.Run.Damage == tables.Undamaged {
		withoutWarnings := &databaseEdit{Database: e.Database}
		applyReportedTime(t, withoutWarnings, target, source, earliest)
	} else {
		target.DataThrough = 0
	}

	// An exception's time only tells us when it last matched the source. That
	// doesn't mean it has all mail unless the source has been active since
	// then.
	exceptions := *c.Exceptions
	exceptions.Earliest, exceptions.Named = target.DataThrough, nil
	for _, m := range c.Exceptions.Named[:min(len(c.Exceptions.Named), tables.MaxNamed)] {
		if !hasStayedActive(&e.Database, source, m.Through) {
			m.Through = 0
		}
		m.Through = max(min(m.Through, healthy.DataThrough), target.DataThrough)
		exceptions.Named = append(exceptions.Named, m)
	}
	r.Exceptions, r.HealthyThrough = &exceptions, healthy.DataThrough

	// The proposer omits the set if it believes we already have it. If it was
	// wrong, we store an empty set, and the next report will supply the real
	// one.
	if r.HealthyDigest != c.HealthyDigest {
		r.HealthyDigest = c.Healthy.Digest()
		t.PutHealthyMailboxes(e.Name, target.Name, c.Healthy)
	}
}

// MissingSince computes how far back mail would have to be resubmitted if the
// named copy were activated now.
//
// If through is nonzero, it's a data-through time supplied by the
// administrator. Otherwise the time comes from replication reports and health
// checks. If it's unknown, the result covers the entire Safety Net.
//
// through doesn't apply to the copy's exceptions, because the administrator may
// simply have copied the healthy mailboxes' time from "database show".
func MissingSince(t tables.Tables, d tables.Database, name string, through, now mail.Time) ResubmitStart {
	r := d.ReplicationOf(name)
	if r.Exceptions == nil {
		return computeStart(t, d, name, through, now)
	}

	all := computeStart(t, d, name, 0, now)
	if through == 0 {
		through = max(r.HealthyThrough, all.Through)
	}
	s := computeStart(t, d, name, through, now)
	s.HasExpiredException = all.BeyondSafetyNet

	// A disabled account may stay further behind than the Safety Net reaches
	// indefinitely. Don't let that make every failover report a gap.
	if r.Exceptions.Disabled == r.Exceptions.Count {
		all.At = max(all.At, safetynet.HeldSince(t, d.Name, now))
	}
	if s.At <= all.At {
		return s
	}

	s.Earliest = all.At
	s.Exemption = &tables.Exemption{Copy: name, Digest: r.HealthyDigest, Before: s.At, Naming: r.Exceptions.Naming}
	for _, m := range r.Exceptions.Named {
		if m.Through != 0 {
			m.Through = min(computeStart(t, d, name, m.Through, now).At, s.At)
			s.Exemption.Named = append(s.Exemption.Named, m)
		}
	}
	s.Text += fmt.Sprintf("; mail before %s is resubmitted only for exceptions (%d) and unlisted addresses", s.At, r.Exceptions.Count)
	return s
}
