package failover

import (
	"cmp"
	"errors"
	"regexp"
	"slices"
	"strings"
	"time"

	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"
)

// This file validates an administrator's changes to a database's copies, and
// applies them to a databaseEdit. A non-nil *mail.Reply rejects the change.
//
// The delicate part is Copy.DataThrough. A failover only resubmits newer mail,
// so a time that's too late would lose messages. We therefore cap any time that
// the administrator supplies at what the copy could actually have received.

// addCopy adds c to the database. A database's first copy becomes active
// immediately, which counts as its first activation.
func addCopy(t *tables.Tx, e *databaseEdit, c tables.Copy) *mail.Reply {
	c.Suspended = nil // only setSuspended may set this
	if r := checkCopy(t.Params(), t.Now(), &e.Database, c); r != nil {
		return r
	}
	limitToSources(t, e, &c, 0 /* previous */)
	e.Copies = append(e.Copies, c)
	if e.Active == "" {
		e.Active, e.ActivatedAt = c.Name, t.Now()
		e.Activation++
	}
	slices.SortStableFunc(e.Copies, func(a, b tables.Copy) int { return cmp.Compare(a.Name, b.Name) })
	return nil
}

// setCopy replaces the settings of the copy named c.Name, which must exist,
// preserving any suspension of automatic activation. A new address is taken to
// mean a different mail store, so a passive copy's old data-through time no
// longer applies.
func setCopy(t *tables.Tx, e *databaseEdit, c tables.Copy) *mail.Reply {
	old := e.Copy(c.Name)
	c.Suspended = old.Suspended
	switch sameAddr := c.Addr == old.Addr; {
	case c.Name == e.Active: // the active copy gets its mail from us, so an edit can't change what it has
		c.DataThrough = old.DataThrough
	case sameAddr && c.DataThrough == 0: // no time was specified
		c.DataThrough = old.DataThrough
	case !sameAddr && c.DataThrough == old.DataThrough: // the time was carried over from the old mail store
		c.DataThrough = 0
	}
	if r := checkCopy(t.Params(), t.Now(), &e.Database, c); r != nil {
		return r
	}
	if c.Lag < old.Lag && c.Name != e.Active && c.Addr == old.Addr {
		keepsTime := c.DataThrough == old.DataThrough
		backdate(old, e.ReplicationOf(c.Name), old.Lag.Std()-c.Lag.Std())
		if keepsTime {
			c.DataThrough = old.DataThrough
		}
	}
	if c.DataThrough != old.DataThrough {
		previous := old.DataThrough
		if c.Addr != old.Addr {
			previous = 0
		}
		limitToSources(t, e, &c, previous)

		// DataThrough must hold for the exceptions too. The previous value did,
		// but the administrator's may not, so only let the time move back.
		// Since it then covers every mailbox, we can drop the exceptions, and
		// the next replication report will list any that remain. If the address
		// changed, they're discarded anyway before the database is saved (see
		// updateReplicationRecords).
		if r := e.ReplicationOf(c.Name); r.Exceptions != nil && c.Addr == old.Addr {
			c.DataThrough, r.Exceptions = min(c.DataThrough, previous), nil
		}
	}
	if c.Addr != old.Addr && c.Name == e.Active {
		e.warnf("copy %s of %s is active: mail already delivered to %s will not be resubmitted to %s; "+
			"if that is a different mail store, run: %s", c.Name, e.Name, old.Addr, c.Addr,
			phrase.ShellCommand("mailraft database activate", e.Name, "--copy", c.Name, "--data-through", "TIME"))
	}
	*old = c
	return nil
}

// backdate moves all of a passive copy's data-through times back by d, to make
// up for lowering its lag by d. A failover subtracts the current lag, but the
// copy stays as far behind as before until replication has caught up.
func backdate(c *tables.Copy, r *tables.Replication, d time.Duration) {
	times := []*mail.Time{&c.DataThrough, &r.HealthyThrough, &r.EnabledThrough}
	for i := range r.Progress {
		times = append(times, &r.Progress[i].DataThrough)
	}
	if x := r.Exceptions; x != nil {
		times = append(times, &x.Earliest)
		for i := range x.Named {
			times = append(times, &x.Named[i].Through)
		}
	}

	for _, through := range times {
		*through = max(through.Add(-d), 0) // an unknown time stays zero
	}
}

// removeCopies removes the named copies. It rejects an attempt to remove the
// active copy or an unknown one.
func removeCopies(e *databaseEdit, names []string) *mail.Reply {
	for _, name := range names {
		if name == e.Active {
			return mail.Replyf(550, "5.5.0", "copy %s of %s is active; activate another copy first", name, e.Name)
		}
		if e.Copy(name) == nil {
			return unknownCopy(&e.Database, name)
		}
		e.Copies = slices.DeleteFunc(e.Copies, func(x tables.Copy) bool { return x.Name == name })
		// Cancel any failback to this copy.
		if name == e.FailbackCopy() {
			e.Failback = nil
		}
	}
	return nil
}

// limitToSources caps a manually supplied c.DataThrough, and adds a warning if
// that lowers it. We don't know which copy c was replicated from, so we assume
// the worst and use the earliest data-through time of any other copy.
//
// Passive copies that we know nothing about are ignored. previous is c's
// data-through time before this change, or zero. c already had that mail, so
// another passive copy can't lower the time below it.
func limitToSources(t *tables.Tx, e *databaseEdit, c *tables.Copy, previous mail.Time) {
	limitToActiveCopy(t, e, c)
	given := c.DataThrough
	for _, source := range e.Copies {
		if source.Name == c.Name || source.Name == e.Active {
			continue
		}
		// Find the source's data-through time, as a failover to it would.
		// That's source.DataThrough or, if the source is live, any later time
		// implied by its health checks.
		through := computeStart(t.Tables, e.Database, source.Name, 0 /* through */, t.Now()).Through
		// Zero normally means that we know nothing about the source. If it has
		// exceptions, though, we know that some of its mailboxes are behind, so
		// it does count.
		if through != 0 || e.ReplicationOf(source.Name).Exceptions != nil {
			c.DataThrough = min(c.DataThrough, max(through, previous))
		}
	}
	if c.DataThrough < given {
		e.warnf("copy %s of %s is only considered in sync as of %s because it may have been seeded from a passive copy; "+
			"to specify its source, run: %s", c.Name, e.Name, c.DataThrough,
			phrase.ShellCommand("mailraft database report", e.Name, "--copy", c.Name, "--from", "NAME", "--data-through", given.String()))
	}
}

// limitToActiveCopy caps c.DataThrough at the time up to which the active copy
// has all mail, since no replica can have more. That's normally the current
// time. If it's earlier, for example during the resubmission after a failover,
// lowering c.DataThrough also adds a warning.
func limitToActiveCopy(t *tables.Tx, e *databaseEdit, c *tables.Copy) {
	c.DataThrough = min(c.DataThrough, t.Now()) // the time may come from a clock that's ahead of ours
	if to := activeCompleteThrough(t, e.Database); to < c.DataThrough {
		c.DataThrough = to
		e.warnf("copy %s of %s is only considered in sync as of %s because the active copy %s has not received newer mail yet",
			c.Name, e.Name, to, e.Active)
	}
}

// setSuspended suspends automatic activation of the given copies, or of the
// whole database if the list is empty. Only the copies' names are used. stop
// records who suspended them and why, and nil lifts the suspension.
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

func unknownCopy(d *tables.Database, name string) *mail.Reply {
	return mail.Replyf(550, "5.1.0", "database %s has no copy %q", d.Name, name)
}

// checkDistinctAddresses rejects a database in which two copies share an address.
// Failing over between them wouldn't help, and would hide the outage.
func checkDistinctAddresses(d *tables.Database) *mail.Reply {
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

// maxLag is the maximum replay lag for a copy. Exchange has the same limit.
const maxLag = 14 * params.Day

// ValidateDatabase returns an error if no cluster would accept d's name, test
// mailbox or copies. It ignores data-through times, as an import does.
func ValidateDatabase(d tables.Database) error {
	r := cmp.Or(checkDatabaseName(d.Name), checkTestMailbox(d.TestMailbox))
	for _, c := range d.Copies {
		c.DataThrough = 0
		r = cmp.Or(r, checkCopy(params.Params{SafetyNetHoldTime: maxLag}, 0 /* now */, &d, c))
	}
	if r = cmp.Or(r, checkDistinctAddresses(&d)); r != nil {
		return errors.New(r.Text)
	}
	return nil
}

// checkCopy validates a copy's settings.
func checkCopy(p params.Params, now mail.Time, d *tables.Database, c tables.Copy) *mail.Reply {
	switch lag := c.Lag.Std(); {
	case c.Lag < 0 || c.Slack < 0 || c.DataThrough < 0:
		return mail.Replyf(501, "5.5.4", "copy %s of %s: times must not be negative", c.Name, d.Name)
	case c.Name == "" || strings.ContainsAny(c.Name, "/ \x00"):
		return mail.Replyf(501, "5.5.4",
			"invalid copy name %q for database %s: must not be empty or contain spaces or slashes",
			c.Name, d.Name)
	case !copyAddr.MatchString(string(c.Addr)):
		return mail.Replyf(501, "5.5.4",
			"copy %s of %s: address %q must begin with lmtp://, lmtps://, smtp:// or maildir:/",
			c.Name, d.Name, c.Addr)
	case lag > maxLag:
		return mail.Replyf(501, "5.5.4", "copy %s of %s: replay lag %s exceeds 14d", c.Name, d.Name, mail.FormatDuration(lag))
	case lag > p.SafetyNetHoldTime: // the missing mail would expire before we could resubmit it
		return mail.Replyf(501, "5.5.4", "copy %s of %s: replay lag %s exceeds safety-net-hold-time %s",
			c.Name, d.Name, mail.FormatDuration(lag), mail.FormatDuration(p.SafetyNetHoldTime))
	}
	if r := checkIMAP(d, c); r != nil {
		return r
	}
	return checkDataThrough(d.Name, c.Name, c.DataThrough, now)
}

var (
	// copyAddr matches a delivery address, such as lmtp://mbx1:24 or maildir:/var/mail.
	copyAddr = regexp.MustCompile(`^((lmtps?|smtp)://[^ #\r\n\x00]+|maildir:/[^\r\n\x00]*)$`)

	// imapAddr matches an IMAP address, such as imaps://mbx1 or
	// imap://[2001:db8::1]:143. hostInAddr matches the start of any
	// SCHEME://HOST address. Both capture the host in their first group.
	imapAddr   = regexp.MustCompile(`^imaps?://(\[[0-9A-Fa-f:.]+\]|[\w.-]+)(:\d{1,5})?$`)
	hostInAddr = regexp.MustCompile(`^\w+://(\[[^]]+\]|[^:/]+)`)
)

// checkIMAP rejects an IMAP address that could reach another copy's mailboxes,
// for example through a proxy. We'd mistake the messages found there for this
// copy's and never resubmit them.
func checkIMAP(d *tables.Database, c tables.Copy) *mail.Reply {
	imap := imapAddr.FindStringSubmatch(c.IMAP)
	delivery := hostInAddr.FindStringSubmatch(string(c.Addr))
	sharesIMAP := func(other tables.Copy) bool { return other.Name != c.Name && other.IMAP == c.IMAP }
	switch {
	case c.IMAP == "":
		return nil
	case imap == nil:
		return mail.Replyf(501, "5.5.4", "copy %s of %s: invalid IMAP address %q: expected imaps://HOST[:PORT] or imap://HOST[:PORT]",
			c.Name, d.Name, directory.Addr(c.IMAP)) // hides a password
	case delivery == nil || !strings.EqualFold(imap[1], delivery[1]):
		return mail.Replyf(501, "5.5.4",
			"copy %s of %s: IMAP address %s must use the same host as %s so that both reach the same mailboxes",
			c.Name, d.Name, c.IMAP, c.Addr)
	case slices.ContainsFunc(d.Copies, sharesIMAP):
		return mail.Replyf(501, "5.5.4", "copy %s of %s: IMAP address %s is already used by another copy", c.Name, d.Name, c.IMAP)
	}
	return nil
}

// maxClockSkew is how far in the future a reported data-through time may be.
const maxClockSkew = time.Minute

// checkDataThrough rejects a data-through time that's in the future. Otherwise,
// mail delivered between now and then would never be resubmitted.
func checkDataThrough(database, copy string, through, now mail.Time) *mail.Reply {
	if through > now.Add(maxClockSkew) {
		return mail.Replyf(501, "5.5.4", "copy %s of %s: data-through time %s is in the future (cluster time is %s)",
			copy, database, through, now)
	}
	return nil
}
