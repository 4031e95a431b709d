package status

import (
	"fmt"
	"net/url"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/dustin/go-humanize/english"
)

// This file finds the problems of mailbox databases. A database is a group of mailboxes, and a copy is a mailbox server
// that stores the database. Only the active copy gets mail. If the active copy dies, mail waits until the leader or an
// administrator activates another copy, which is a failover. So everything that prevents a failover is a problem, too.
//
// A copy is dead if a majority of the members finds that it does not answer, or stores nothing. The state of a database is
// DatabaseDead if its active copy is dead but another copy is not, and DatabaseLost if all its copies are dead.
//
// Each problem has a line for the list of reasons, a headline, and commands that help (see problem in judge.go).

// waitingIsDelivered is the effect of a remedy that lets a destination get mail again.
const waitingIsDelivered = "Queued mail will be delivered immediately."

// judgeDatabases reports the problems of all mailbox databases.
func (j *judgement) judgeDatabases() {
	for i := range j.Databases {
		d := &j.Databases[i]
		if why := j.explainWaitingMail(d); why != "" {
			j.reportWaitingMail(d, why)
		}

		j.judgeSwitchover(d)
		j.judgeSuspectedCopy(d)
		j.judgeCopies(d)
		j.judgeActivation(d)
		j.judgeQuarantinedMail(d)

		for _, c := range d.Copies {
			j.judgeReplication(d, c)
		}
	}
}

// judgeSwitchover reports a switchover, which is a planned activation of another copy. It waits until the replication has
// copied the users' last changes. That takes seconds, but up to two minutes if the replicating service is silent. Meanwhile the
// database gets no mail, and its users cannot log in.
func (j *judgement) judgeSwitchover(d *api.Database) {
	deadline := d.Switchover // zero without a switchover
	if deadline <= j.now {
		return
	}

	left := formatSpan(deadline.Sub(j.now))
	key := "database " + d.Name + ": switchover is waiting for replication"
	j.add(problem{
		key:              key,
		text:             key + "; timeout in " + left,
		headline:         fmt.Sprintf("A switchover of %s is in progress. Deliveries and logins are delayed for up to %s.", d.Name, left),
		stoppedDatabases: []string{d.Name},
		stoppedSince:     unknownSince,
		remedies: []remedy{advise("If the switchover takes more than a few seconds, check the replication service's log",
			"journalctl -u mailraft-host")},
	})
}

// findStuck returns the leader's explanation of why it has not replaced the dead active copy of a database. Only the leader
// knows that. The result is empty if the leader has given no explanation.
func (j *judgement) findStuck(d *api.Database) api.StuckDatabase {
	for _, s := range j.LeaderView.Stuck {
		if s.Database == d.Name {
			return s
		}
	}
	return api.StuckDatabase{}
}

// explainWaitingMail returns why the mail for a database waits until an administrator acts. It returns "" if the mail flows,
// or will flow again by itself.
func (j *judgement) explainWaitingMail(d *api.Database) string {
	stuck := j.findStuck(d)
	switch state := d.State(); {
	case state == api.DatabaseLost:
		return "no copy is healthy"
	case state != api.DatabaseDead: // the active copy is not dead
		return ""
	case stuck.ActivationPending: // the leader will soon activate another copy by itself
		return ""
	case stuck.Database != "":
		return stuck.Reason
	case d.Suspended != nil: // the leader has given no reason, but the state shows this one
		return "automatic activation is suspended"
	}
	return ""
}

// reportWaitingMail reports that mail for a database is not delivered until an administrator acts.
func (j *judgement) reportWaitingMail(d *api.Database, why string) {
	active := d.ActiveCopy()
	p := problem{
		key:              "database " + d.Name + ": delivery has stopped",
		critical:         true,
		text:             fmt.Sprintf("database %s: delivery has stopped: %s", d.Name, why),
		stoppedDatabases: []string{d.Name},
		stoppedSince:     active.Health.Since,
		remedies:         restartServer(active, waitingIsDelivered),
	}

	switch {
	case d.State() == api.DatabaseDead:
		p.headline = fmt.Sprintf("%s is not receiving mail because %s %s, and no other copy has been activated.",
			d.Name, serverOf(active), faultOf(active))
		p.remedies = append(p.remedies, adviseOtherCopy(d)...)
	case len(d.Copies) == 1:
		p.headline = fmt.Sprintf("%s is not receiving mail because its only server, %s, %s.", d.Name, serverOf(active), faultOf(active))
	default: // all of several copies are dead
		var places []string
		verb := "is responding"
		for _, c := range d.Copies {
			places = append(places, c.Name+" on "+serverOf(c))
			if storesNothing(c) {
				verb = "can store mail"
			}
			if c.Name != d.Active {
				p.remedies = append(p.remedies, restartServer(c, "This copy can then be activated.")...)
			}
		}
		p.headline = fmt.Sprintf("%s is not receiving mail because none of its copies %s: %s.",
			d.Name, verb, english.WordSeries(places, "and"))
	}

	if !j.isSuspended(d) {
		p.remedies = append(p.remedies,
			advise("If the outage will last more than a day, suspend the queue", "mailraft queue suspend", "db/"+d.Name).
				withEffect("Suspended mail does not bounce."))
	}
	j.add(p)
}

// adviseOtherCopy returns the remedy to activate a healthy copy, or nothing if there is none.
func adviseOtherCopy(d *api.Database) []remedy {
	for _, c := range d.Copies {
		mayBeEmpty := c.Replication != nil && c.Replication.MayBeEmpty
		if c.Name != d.Active && c.IsHealthy() && !mayBeEmpty {
			return []remedy{advise("Or activate copy "+c.Name, "mailraft database activate", d.Name, "--copy", c.Name).
				withEffect("Mail missing from this copy will be resubmitted.")}
		}
	}
	return nil
}

// isSuspended reports whether the queue of a database is suspended.
func (j *judgement) isSuspended(d *api.Database) bool {
	queue := mail.QueueDatabase.Key(d.Name)
	return slices.ContainsFunc(j.suspensions, func(s tables.Suspension) bool { return s.Key.Covers(queue) })
}

// judgeCopies reports the problems of each copy of a database.
func (j *judgement) judgeCopies(d *api.Database) {
	for _, c := range d.Copies {
		j.judgeFailoverCost(d, c)
		if c.IsDead() && !j.isExplainedByServer(d, c) {
			j.reportDeadCopy(d, c)
		}
	}
}

// judgeFailoverCost reports a passive copy to which a failover would send far too much mail. The members keep delivered mail
// for some days, in the Safety Net. A failover sends from there whatever the new copy may lack. If it is not known which mail
// the copy has, the failover must send everything, and users may get days of mail twice.
func (j *judgement) judgeFailoverCost(d *api.Database, c api.DatabaseCopy) {
	// Resends is set only if it is not known which mail the copy has, and the Safety Net has mail for the database.
	wouldGetAllMail := c.Resends != nil
	awaitsSeeding := c.Replication != nil && c.Replication.Unseeded // it really lacks the mail, which judgeReplication reports
	if !wouldGetAllMail || awaitsSeeding || j.serverFaultStopsReplication(d) {
		return
	}

	j.add(problem{
		key:  fmt.Sprintf("database %s: a failover to copy %s would resubmit all mail", d.Name, c.Name),
		text: d.DescribeResends(c.Copy, *c.Resends),
		headline: fmt.Sprintf(
			"A failover of %s to copy %s would resubmit all mail in the Safety Net because the copy's data-through time is unknown.",
			d.Name, c.Name),
		remedies: adviseDeclaringLive(d, c),
	})
}

// reportDeadCopy reports a dead copy. Mail stops only if it is the active one.
func (j *judgement) reportDeadCopy(d *api.Database, c api.DatabaseCopy) {
	var p problem
	which := "copy"
	if c.Name == d.Active {
		which = "active copy"
		p.headline = fmt.Sprintf("%s is not currently receiving mail because %s %s.", d.Name, serverOf(c), faultOf(c))
		p.stoppedDatabases = []string{d.Name}
		p.stoppedSince = c.Health.Since
		p.remedies = restartServer(c, waitingIsDelivered)
	} else {
		p.headline = fmt.Sprintf("Copy %s of %s on %s %s. %s is running on copy %s.",
			c.Name, d.Name, serverOf(c), faultOf(c), d.Name, d.Active)
		p.remedies = restartServer(c, fmt.Sprintf("%s will stay on copy %s until you activate another copy.", d.Name, d.Active))
	}

	subject := fmt.Sprintf("database %s: %s %s", d.Name, which, c.Name)
	p.key = subject + " is dead"
	p.text = fmt.Sprintf("%s has been dead for %s: %s", subject, j.formatAge(c.Health.Since), c.Health.Error)
	j.add(p)
}

// isExplainedByServer reports whether another problem already names the cause of a dead copy, so that the status need not
// list the copy again. That is possible if the host of the copy reports about its own programs (see site.go).
func (j *judgement) isExplainedByServer(d *api.Database, c api.DatabaseCopy) bool {
	srv := j.findServer(d, c.Name)
	switch {
	case srv == nil:
		// The host of this copy sends no reports.
		return false
	case storesNothing(c):
		// The host knows two causes for that: Dovecot cannot look up its users, or the disk is unusable.
		return srv.Users == api.UsersFailed || srv.Has(api.FindingDiskUnusable, api.FindingDiskMissing)
	case srv.Active && srv.isMemberAway:
		// The status says that the member on this host is down, but not yet that the mail of the database waits.
		return false
	default:
		// The status names the fault of this Dovecot, or says that the member beside this passive copy is down.
		return true
	}
}

// judgeActivation reports what delays or prevents the automatic activation of another copy.
func (j *judgement) judgeActivation(d *api.Database) {
	if stuck := j.findStuck(d); stuck.ActivationPending && d.State() == api.DatabaseDead {
		key := "database " + d.Name + ": another copy will be activated"
		j.warnWithKey(key, key+": "+stuck.Reason)
	}

	// An administrator can suspend automatic activation for the whole database, or for single copies.
	const allCopies = ""
	reportSuspension := func(s *api.Stop, copyName string) {
		resume := mail.ShellCommand("mailraft database resume-activation", d.Name)
		if copyName != allCopies {
			resume = mail.ShellCommand(resume, "--copy", copyName)
		}
		fault := "automatic activation" + mail.Prefix(" of copy ", copyName) + " is suspended" + mail.Prefix(": ", s.Reason)
		j.add(problem{
			text:     "database " + d.Name + ": " + fault,
			headline: d.Name + " would not fail over" + mail.Prefix(" to copy ", copyName) + " on its own because " + fault + ".",
			remedies: []remedy{advise("Re-enable automatic failover", resume)},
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

// serverOf returns the host of a copy, or the directory of a Maildir copy.
func serverOf(c api.DatabaseCopy) string {
	if u, err := url.Parse(c.Addr); err == nil && u.Hostname() != "" {
		return u.Hostname()
	}
	return strings.TrimPrefix(c.Addr, maildirScheme)
}

// maildirScheme begins the address of a copy that is a directory, into which the members write themselves.
const maildirScheme = "maildir:"

// restartServer returns the remedy for a copy that has failed. effect says what follows when the copy works again.
func restartServer(c api.DatabaseCopy, effect string) []remedy {
	switch {
	case storesNothing(c):
		a := inspectStorage(c)
		a.Effect += " The copy is considered failed until it stores a test message."
		return []remedy{a}
	case strings.HasPrefix(c.Addr, maildirScheme):
		return []remedy{advise("Check that the disk for copy "+c.Name+" is mounted", "df -h", serverOf(c)).
			withEffect(effect)}
	}
	return []remedy{advise("Restart the mailbox server for copy "+c.Name+", such as Dovecot",
		"systemctl restart dovecot").on(serverOf(c)).withEffect(effect)}
}
