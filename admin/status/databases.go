package status

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"

	"github.com/dustin/go-humanize/english"
)

// This file reports problems with mailbox databases. If the active copy dies,
// mail stays queued until the leader or an administrator activates another, so
// anything that would prevent a failover counts as a problem too.
//
// Two things can be suspended: a database's queue, which stops delivery, and
// automatic activation (the Suspended field of a database or copy), which stops
// failovers.

// deliveryResumesText describes the effect of a fix that unblocks a destination.
const deliveryResumesText = "Queued mail will be delivered immediately."

func (e *evaluator) evaluateDatabases() {
	for i := range e.Databases {
		d := &e.Databases[i]
		if why := e.stoppedDeliveryReason(d); why != "" {
			e.reportStoppedDelivery(d, why)
		}

		e.evaluateSyncSilence(d)
		e.evaluateSwitchover(d)
		e.evaluateSuspectedCopy(d)
		e.evaluateTestMailbox(d)
		e.evaluateCopies(d)
		e.evaluateActivation(d)
		e.evaluateWipedMailboxes(d)
		e.evaluateQuarantinedMail(d)

		for _, c := range d.Copies {
			e.evaluateReplication(d, c)
		}
	}
}

// evaluateSwitchover reports a switchover that is in its final phase, in which
// deliveries and logins are blocked until the users' latest changes have
// replicated. That normally takes seconds, but can take up to two minutes if
// the replication service isn't reporting.
func (e *evaluator) evaluateSwitchover(d *api.Database) {
	deadline := d.Switchover // zero outside the final phase
	if deadline <= e.now {
		return
	}

	left := formatSpan(deadline.Sub(e.now))
	key := "database " + d.Name + ": switchover is waiting for replication"
	e.add(problem{
		key:              key,
		text:             key + "; timeout in " + left,
		headline:         fmt.Sprintf("A switchover of %s is in progress. Deliveries and logins are delayed for up to %s.", d.Name, left),
		stoppedDatabases: []string{d.Name},
		stoppedSince:     unknownStartTime,
		fixes: []fix{advise("If the switchover takes more than a few seconds, check the replication service's log",
			"journalctl -u mailraft-host")},
	})
}

// lookupStuckDatabase returns the leader's reason for not having replaced d's
// dead active copy. The result's Database is empty if the leader gave no reason
// or didn't respond.
func (e *evaluator) lookupStuckDatabase(d *api.Database) api.StuckDatabase {
	for _, s := range e.LeaderView.Stuck {
		if s.Database == d.Name {
			return s
		}
	}
	return api.StuckDatabase{}
}

// stoppedDeliveryReason returns the reason that d won't receive mail until an
// administrator intervenes. It returns "" if mail is flowing, or if we know of
// nothing that would prevent a failover. A dead active copy is then left to
// evaluateCopies, which doesn't treat it as critical.
func (e *evaluator) stoppedDeliveryReason(d *api.Database) string {
	stuck := e.lookupStuckDatabase(d)
	switch state := d.State(); {
	case state == api.DatabaseNoCopy:
		return "no copy is healthy"
	case state != api.DatabaseActiveDead:
		return ""
	case stuck.ActivationPending: // the failover is only delayed; see evaluateActivation
		return ""
	case stuck.Database != "":
		return stuck.Reason
	case d.Suspended != nil: // no reason from the leader, but the replicated state shows one
		return "automatic activation is suspended"
	}
	return ""
}

// reportStoppedDelivery reports that d won't receive mail until an
// administrator intervenes. This is in addition to any problems that
// evaluateCopies reports for the dead copies themselves.
func (e *evaluator) reportStoppedDelivery(d *api.Database, why string) {
	active := d.ActiveCopy()
	p := problem{
		key:              "database " + d.Name + ": delivery has stopped",
		critical:         true,
		text:             fmt.Sprintf("database %s: delivery has stopped: %s", d.Name, why),
		stoppedDatabases: []string{d.Name},
		stoppedSince:     active.Health.Since,
		fixes:            adviseRepairingCopy(active, deliveryResumesText),
	}

	switch {
	case d.State() == api.DatabaseActiveDead:
		p.headline = fmt.Sprintf("%s is not receiving mail because %s %s, and no other copy has been activated.",
			d.Name, hostOrMaildir(active), describeCopyFault(active))
		p.fixes = append(p.fixes, adviseOtherCopy(d)...)
	case len(d.Copies) == 1:
		p.headline = fmt.Sprintf("%s is not receiving mail because its only server, %s, %s.",
			d.Name, hostOrMaildir(active), describeCopyFault(active))
	default: // there are several copies, all dead
		var places []string
		verb := "is responding"
		for _, c := range d.Copies {
			places = append(places, c.Name+" on "+hostOrMaildir(c))
			if cannotStoreMail(c) {
				verb = "can store mail"
			}
			if c.Name != d.Active {
				p.fixes = append(p.fixes, adviseRepairingCopy(c, "This copy can then be activated.")...)
			}
		}
		p.headline = fmt.Sprintf("%s is not receiving mail because none of its copies %s: %s.",
			d.Name, verb, english.WordSeries(places, "and"))
	}

	// Queued mail bounces after message-expiration-timeout, so suggest acting
	// well before then.
	if !e.isQueueSuspended(d) {
		p.fixes = append(p.fixes,
			advise("If the outage will last more than a day, suspend the queue", "mailraft queue suspend", "db/"+d.Name).
				withEffect("Suspended mail does not bounce."))
	}
	e.add(p)
}

// adviseOtherCopy suggests activating a healthy passive copy, or returns nil if
// there's no candidate. It skips a copy whose mail disk may be missing
// (MayBeEmpty) or whose initial sync hasn't finished (Unseeded), since those
// can lack mail that is too old to be resubmitted.
func adviseOtherCopy(d *api.Database) []fix {
	for _, c := range d.Copies {
		mayLackOldMail := c.Replication != nil && (c.Replication.MayBeEmpty || c.Replication.Unseeded)
		if c.Name != d.Active && c.IsHealthy() && !mayLackOldMail {
			return []fix{advise("Or activate copy "+c.Name, "mailraft database activate", d.Name, "--copy", c.Name).
				withEffect("Mail missing from this copy will be resubmitted.")}
		}
	}
	return nil
}

// isQueueSuspended reports whether delivery to d is suspended, either on its
// own or along with all other queues.
func (e *evaluator) isQueueSuspended(d *api.Database) bool {
	queue := mail.QueueDatabase.Key(d.Name)
	return slices.ContainsFunc(e.suspensions, func(s tables.Suspension) bool { return s.Key.Covers(queue) })
}

// evaluateCopies reports copies that are dead, may be dead, or would be costly
// to fail over to.
func (e *evaluator) evaluateCopies(d *api.Database) {
	for _, c := range d.Copies {
		e.evaluateFailoverCost(d, c)
		if c.IsDead() && !e.isExplainedByServer(d, c) {
			e.reportDeadCopy(d, c)
		}
		if e.isUnconfirmed(d, c) {
			e.reportUnconfirmedCopy(d, c)
		}
	}
}

// maxUnconfirmed is how long a copy can go without a verdict, on top of
// failover-after. The leader normally confirms a healthy copy every minute, but
// the cluster can lose its quorum for ten minutes without recording it.
const maxUnconfirmed = 15 * time.Minute

// isUnconfirmed reports whether c is only recorded as healthy because the
// members' votes on it are split, which leaves the last verdict in place.
func (e *evaluator) isUnconfirmed(d *api.Database, c api.DatabaseCopy) bool {
	if srv := e.findServer(d, c.Name); srv != nil && srv.isMemberDown {
		return false // reported as a member that's down
	}
	return c.IsHealthy() && e.now.Sub(max(c.Health.LastHealthy, e.quorumSince)) > maxUnconfirmed+e.FailoverAfter
}

func (e *evaluator) reportUnconfirmedCopy(d *api.Database, c api.DatabaseCopy) {
	effect := "would not fail over to it unless the active server's whole host died"
	if c.Name == d.Active {
		effect = "may not receive mail from all members"
	}

	key := fmt.Sprintf("database %s: the members disagree about the health of copy %s", d.Name, c.Name)
	e.add(problem{
		key:      key,
		text:     fmt.Sprintf("%s; no majority has found it healthy for %s", key, e.formatAge(c.Health.LastHealthy)),
		headline: fmt.Sprintf("Not all members can reach copy %s on %s, so %s %s.", c.Name, hostOrMaildir(c), d.Name, effect),
		fixes: []fix{e.eachProcess().
			advise("Find the members that cannot reach "+c.Addr.String()+" in their logs", showLog("-g responding")).
			withEffect("A firewall rule may be blocking them.")},
	})
}

// evaluateFailoverCost reports a passive copy whose data-through time is
// unknown. Without it, a failover has to resubmit everything in the Safety Net,
// and users could receive days of duplicates.
func (e *evaluator) evaluateFailoverCost(d *api.Database, c api.DatabaseCopy) {
	// Resends is also nil for copies that are live or can skip duplicates (see
	// view.ResubmitsAll).
	wouldResubmitAll := c.Resends != nil
	awaitsSeeding := c.Replication != nil && c.Replication.Unseeded // a new copy really does need all the mail; see reportUnseededCopy
	// A server fault that stops replication already explains the unknown time.
	if !wouldResubmitAll || awaitsSeeding || e.serverFaultStopsReplication(d) {
		return
	}

	e.add(problem{
		key:  fmt.Sprintf("database %s: a failover to copy %s would resubmit all mail", d.Name, c.Name),
		text: d.DescribeResends(c.Copy, *c.Resends),
		headline: fmt.Sprintf(
			"A failover of %s to copy %s would resubmit all mail in the Safety Net because the copy's data-through time is unknown.",
			d.Name, c.Name),
		// A copy with shared or synchronously replicated storage can be
		// declared live, which lets health checks supply its data-through time.
		fixes: adviseDeclaringLive(d, c),
	})
}

// reportDeadCopy reports that c is dead. This stops delivery only if c is the
// active copy.
func (e *evaluator) reportDeadCopy(d *api.Database, c api.DatabaseCopy) {
	var p problem
	which := "copy"
	if c.Name == d.Active {
		which = "active copy"
		p.headline = fmt.Sprintf("%s is not currently receiving mail because %s %s.", d.Name, hostOrMaildir(c), describeCopyFault(c))
		p.stoppedDatabases = []string{d.Name}
		p.stoppedSince = c.Health.Since
		p.fixes = adviseRepairingCopy(c, deliveryResumesText)
	} else {
		p.headline = fmt.Sprintf("Copy %s of %s on %s %s. %s is running on copy %s.",
			c.Name, d.Name, hostOrMaildir(c), describeCopyFault(c), d.Name, d.Active)
		p.fixes = adviseRepairingCopy(c, fmt.Sprintf("%s will stay on copy %s until you activate another copy.", d.Name, d.Active))
	}

	subject := fmt.Sprintf("database %s: %s %s", d.Name, which, c.Name)
	p.key = subject + " is dead"
	p.text = fmt.Sprintf("%s has been dead for %s: %s", subject, e.formatAge(c.Health.Since), c.Health.Error)
	e.add(p)
}

// isExplainedByServer reports whether another problem already gives the cause
// of c's failure, in which case the dead copy needn't be listed separately.
// This is only possible if the database's servers report on their own services,
// which they do through a member on the same host (see site.go).
func (e *evaluator) isExplainedByServer(d *api.Database, c api.DatabaseCopy) bool {
	srv := e.findServer(d, c.Name)
	switch {
	case srv == nil:
		return false
	case cannotStoreMail(c):
		// The server can detect two causes: failing Dovecot user lookups and an
		// unusable disk.
		return srv.Users == api.UsersFailed || srv.Has(api.FindingDiskUnusable, api.FindingDiskMissing)
	case srv.Active && srv.isMemberDown:
		// Another problem says that the cluster member on this server is down,
		// but not that the database's mail is held up as a result.
		return false
	default:
		// The copy isn't responding. If the server's member is up,
		// evaluateSites reports the Dovecot failure or its cause. Otherwise
		// this is a passive copy, and the problem for the down member is
		// enough.
		return true
	}
}

// evaluateActivation reports anything that is delaying or would prevent an
// automatic failover.
func (e *evaluator) evaluateActivation(d *api.Database) {
	if stuck := e.lookupStuckDatabase(d); stuck.ActivationPending && d.State() == api.DatabaseActiveDead {
		key := "database " + d.Name + ": another copy will be activated"
		e.warnWithKey(key, key+": "+stuck.Reason)
	}

	const allCopies = ""
	reportSuspension := func(s *api.Stop, copyName string) {
		resume := phrase.ShellCommand("mailraft database resume-activation", d.Name)
		if copyName != allCopies {
			resume = phrase.ShellCommand(resume, "--copy", copyName)
		}
		fault := "automatic activation" + phrase.Prefix(" of copy ", copyName) + " is suspended" + phrase.Prefix(": ", s.Reason)
		e.add(problem{
			text:     "database " + d.Name + ": " + fault,
			headline: d.Name + " would not fail over" + phrase.Prefix(" to copy ", copyName) + " on its own because " + fault + ".",
			fixes:    []fix{advise("Re-enable automatic failover", resume)},
		})
	}

	if d.Suspended != nil {
		reportSuspension(d.Suspended, allCopies)
		return
	}
	for _, c := range d.Copies {
		if c.Suspended != nil {
			reportSuspension(c.Suspended, c.Name)
		}
	}
}

// hostOrMaildir returns c's hostname, or its directory if it's a Maildir copy.
func hostOrMaildir(c api.DatabaseCopy) string {
	if c.Addr.IsMaildir() {
		return c.Addr.Target()
	}
	return cmp.Or(c.Addr.Hostname(), c.Addr.String())
}

// adviseRepairingCopy returns the fix for a failed copy. effect describes what
// will happen once it's working again. It's ignored for a copy that responds
// but can't store mail, whose fix has its own explanation.
func adviseRepairingCopy(c api.DatabaseCopy, effect string) []fix {
	switch {
	case cannotStoreMail(c):
		a := adviseInspectingStorage(c)
		a.Effect += " The copy is considered failed until it stores a test message."
		return []fix{a}
	case c.Addr.IsMaildir():
		return []fix{advise("Check that the disk for copy "+c.Name+" is mounted", "df -h", hostOrMaildir(c)).
			withEffect(effect)}
	case c.Addr.IsSMTP():
		return []fix{advise("Check that the SMTP server for copy "+c.Name+" is listening", "ss -ltnp").
			on(hostOrMaildir(c)).withEffect(effect)}
	}
	return []fix{advise("Restart the mailbox server for copy "+c.Name+", such as Dovecot",
		"systemctl restart dovecot").on(hostOrMaildir(c)).withEffect(effect)}
}
