package failover

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
	"time"

	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// This file applies an operator's changes to the copies of a mailbox database. A DataThrough that the operator gives is lowered
// to a time that is certain, because a time that is too late would lose mail; see the invariant of tables.Copy.DataThrough.
//
// All copies but the active one are called passive, and are filled by replication.

// addCopy adds a copy to a database. The first copy that a database ever has becomes the active one.
func addCopy(t *tables.Tx, e *databaseEdit, n tables.Copy) *mail.Reply {
	n.Suspended = nil // only setSuspended changes this
	if r := checkCopy(t, &e.Database, n); r != nil {
		return r
	}
	limitToSources(t, e, &n, 0)
	e.Copies = append(e.Copies, n)
	if e.Active == "" {
		e.Active, e.Since = n.Name, t.Now()
		e.Activation++
	}
	slices.SortStableFunc(e.Copies, func(a, b tables.Copy) int { return cmp.Compare(a.Name, b.Name) })
	return nil
}

// setCopy replaces the properties of a copy.
func setCopy(t *tables.Tx, e *databaseEdit, n tables.Copy) *mail.Reply {
	old := e.Copy(n.Name)
	n.Suspended = old.Suspended
	switch sameAddr := n.Addr == old.Addr; {
	case n.Name == e.Active: // the completeness of the active copy depends on its resubmit request
		n.DataThrough = old.DataThrough
	case sameAddr && n.DataThrough == 0: // the operator has given no time
		n.DataThrough = old.DataThrough
	case !sameAddr && n.DataThrough == old.DataThrough: // this time is about the store at the old address
		n.DataThrough = 0
	}
	if r := checkCopy(t, &e.Database, n); r != nil {
		return r
	}
	if n.DataThrough != old.DataThrough {
		known := old.DataThrough
		if n.Addr != old.Addr {
			known = 0
		}
		limitToSources(t, e, &n, known)

		// The operator may have taken the time of the healthy mailboxes for that of all. The next report corrects it.
		if r := e.ReplicationOf(n.Name); r.Exceptions != nil && n.Addr == old.Addr {
			n.DataThrough, r.Exceptions = min(n.DataThrough, known), nil
		}
	}
	if n.Addr != old.Addr && n.Name == e.Active {
		e.warnf("copy %s of %s is active: mail already delivered to %s will not be resubmitted to %s; "+
			"if that is a different mail store, run: %s", n.Name, e.Name, old.Addr, n.Addr,
			mail.ShellCommand("mailraft database activate", e.Name, "--copy", n.Name, "--data-through", "TIME"))
	}
	*old = n
	return nil
}

// removeCopies removes copies, but not the active one.
func removeCopies(e *databaseEdit, names []string) *mail.Reply {
	for _, name := range names {
		if name == e.Active {
			return mail.Replyf(550, "5.5.0", "copy %s of %s is active; activate another copy first", name, e.Name)
		}
		if e.Copy(name) == nil {
			return unknownCopy(&e.Database, name)
		}
		e.Copies = slices.DeleteFunc(e.Copies, func(x tables.Copy) bool { return x.Name == name })
		if name == e.Designated() {
			e.Failback = nil
		}
	}
	return nil
}

// limitToSources lowers a DataThrough that an operator gives without saying from which copy c was filled. The source
// may be any other copy, so the time counts only as far as each of them is complete. limitDataThrough checks the
// active copy, and the loop checks the passive ones. A passive copy is ignored if nothing is known about it, and does
// not lower the time below known, which is the DataThrough that c had before.
func limitToSources(t *tables.Tx, e *databaseEdit, c *tables.Copy, known mail.Time) {
	limitDataThrough(t, e, c)
	given := c.DataThrough
	for _, source := range e.Copies {
		if source.Name == c.Name || source.Name == e.Active {
			continue
		}
		through := findStart(t.Tables, e.Database, source.Name, 0, t.Now()).Through
		if through != 0 || e.ReplicationOf(source.Name).Exceptions != nil {
			c.DataThrough = min(c.DataThrough, max(through, known))
		}
	}
	if c.DataThrough < given {
		e.warnf("copy %s of %s is only considered in sync as of %s because it may have been seeded from a passive copy; "+
			"to specify its source, run: %s", c.Name, e.Name, c.DataThrough,
			mail.ShellCommand("mailraft database report", e.Name, "--copy", c.Name, "--from", "NAME", "--data-through", given.String()))
	}
}

// limitDataThrough corrects a reported time that is too late. No copy can have mail that is
// still to be sent to the active copy.
func limitDataThrough(t *tables.Tx, e *databaseEdit, c *tables.Copy) {
	c.DataThrough = min(c.DataThrough, t.Now()) // the clock of the reporting system may be ahead
	if to := completeThrough(t, e.Database); to < c.DataThrough {
		c.DataThrough = to
		e.warnf("copy %s of %s is only considered in sync as of %s because the active copy %s has not received newer mail yet",
			c.Name, e.Name, to, e.Active)
	}
}

// setSuspended suspends the automatic activation of copies, or of the whole database if
// there are no copies. If stop is nil, it allows automatic activation again.
func (e *databaseEdit) setSuspended(copies []tables.Copy, stop *tables.Stop) *mail.Reply {
	if len(copies) == 0 {
		e.Suspended = stop
	}
	for _, n := range copies {
		x := e.Copy(n.Name)
		if x == nil {
			return unknownCopy(&e.Database, n.Name)
		}
		x.Suspended = stop
	}
	return nil
}

// unknownCopy returns the refusal for a copy that the database does not have.
func unknownCopy(d *tables.Database, name string) *mail.Reply {
	return mail.Replyf(550, "5.1.0", "database %s has no copy %q", d.Name, name)
}

// checkDistinct refuses two copies with one address. A failover between them would change nothing, and hide the outage.
func checkDistinct(d *tables.Database) *mail.Reply {
	for i, c := range d.Copies {
		for _, other := range d.Copies[:i] {
			if c.Addr == other.Addr {
				return mail.Replyf(501, "5.5.4", "copies %s and %s of %s have the same address %s; give each copy its own store",
					other.Name, c.Name, d.Name, c.Addr)
			}
		}
	}
	return nil
}

// lagMax is the longest replay lag, by which a copy is kept behind on purpose. It is the same as in Exchange.
const lagMax = 14 * params.Day

// checkCopy refuses invalid properties of a copy.
func checkCopy(t *tables.Tx, d *tables.Database, c tables.Copy) *mail.Reply {
	p := t.Params()
	switch lag := c.Lag.Std(); {
	case c.Lag < 0 || c.Slack < 0 || c.DataThrough < 0:
		return mail.Replyf(501, "5.5.4", "copy %s of %s: times must not be negative", c.Name, d.Name)
	case c.Name == "" || strings.ContainsAny(c.Name, "/ \x00"):
		return mail.Replyf(501, "5.5.4",
			"invalid copy name %q for database %s: must not be empty or contain spaces or slashes",
			c.Name, d.Name)
	case !copyAddr.MatchString(c.Addr):
		return mail.Replyf(501, "5.5.4",
			"copy %s of %s: address %q must begin with lmtp://, lmtps://, smtp:// or maildir:/",
			c.Name, d.Name, c.Addr)
	case lag > lagMax:
		return mail.Replyf(501, "5.5.4", "copy %s of %s: replay lag %s exceeds 14d", c.Name, d.Name, mail.FormatDuration(lag))
	case lag > p.SafetyNetHoldTime: // the mail that the copy lacks would expire before it could be sent again
		return mail.Replyf(501, "5.5.4", "copy %s of %s: replay lag %s exceeds safety-net-hold-time %s",
			c.Name, d.Name, mail.FormatDuration(lag), mail.FormatDuration(p.SafetyNetHoldTime))
	}
	if r := checkIMAP(d, c); r != nil {
		return r
	}
	return checkDataThrough(d.Name, c.Name, c.DataThrough, t.Now())
}

var (
	copyAddr = regexp.MustCompile(`^((lmtps?|smtp)://[^ \r\n\x00]+|maildir:/[^\r\n\x00]*)$`) // where a copy gets its mail

	// The first group of these two is the host.
	imapAddr   = regexp.MustCompile(`^imaps?://(\[[0-9A-Fa-f:.]+\]|[\w.-]+)(:\d{1,5})?$`)
	hostInAddr = regexp.MustCompile(`^\w+://(\[[^]]+\]|[^:/]+)`)
)

// checkIMAP refuses an IMAP address that may lead to the mailboxes of another copy, such as that of a proxy. Mail
// that is found there would never be sent to this copy.
func checkIMAP(d *tables.Database, c tables.Copy) *mail.Reply {
	imap := imapAddr.FindStringSubmatch(c.IMAP)
	own := hostInAddr.FindStringSubmatch(c.Addr)
	sharesIMAP := func(other tables.Copy) bool { return other.Name != c.Name && other.IMAP == c.IMAP }
	switch {
	case c.IMAP == "":
		return nil
	case imap == nil:
		return mail.Replyf(501, "5.5.4", "copy %s of %s: invalid IMAP address %q: expected imaps://HOST[:PORT] or imap://HOST[:PORT]",
			c.Name, d.Name, c.IMAP)
	case own == nil || !strings.EqualFold(imap[1], own[1]):
		return mail.Replyf(501, "5.5.4",
			"copy %s of %s: IMAP address %s must use the same host as %s so that both reach the same mailboxes",
			c.Name, d.Name, c.IMAP, c.Addr)
	case slices.ContainsFunc(d.Copies, sharesIMAP):
		return mail.Replyf(501, "5.5.4", "copy %s of %s: IMAP address %s is already used by another copy", c.Name, d.Name, c.IMAP)
	}
	return nil
}

// aheadMax is how far the clock of the system that reports a data-through time may be
// ahead.
const aheadMax = time.Minute

// checkDataThrough refuses a data-through time in the future. Otherwise mail that is
// delivered until then would never be sent again.
func checkDataThrough(database, copy string, through, now mail.Time) *mail.Reply {
	if through > now.Add(aheadMax) {
		return mail.Replyf(501, "5.5.4", "copy %s of %s: data-through time %s is in the future (cluster time is %s)",
			copy, database, through, now)
	}
	return nil
}
