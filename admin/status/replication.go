package status

import (
	"cmp"
	"fmt"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// This file warns about passive database copies that are falling behind.
//
// The mailbox servers replicate mail to the passive copies, and the cluster
// only tracks their progress. The Safety Net only holds mail for a limited
// time, so failing over to a copy that's too far behind would lose mail.
//
// There are two ways to know how current a copy is:
//
//   - The replication service reports the time up to which the copy is in sync.
//     This is DataThrough, which is zero until the first report.
//   - An administrator declares the copy live, for example because it uses
//     shared storage. A live copy is considered in sync whenever it's healthy.

// replicationLog is the command that displays the log of a Dovecot pair's
// replication service.
const replicationLog = "journalctl -u mailraft-host"

var fixReplication = advise("Fix replication. For a Dovecot pair replicated by mailraft, check the log on those servers", replicationLog)

// maxSyncSilence is how long the replication service can go without reporting
// before we suggest restarting it. Its first pass can take minutes.
const maxSyncSilence = 10 * time.Minute

// loadPartnerReports returns the time of the replication service's last report,
// for each database that has the service. Unlike a periodic job, it reports
// every few seconds. Its reports are separate from the servers' reports, which
// a standalone pair doesn't send.
func loadPartnerReports(v *tables.View) map[string]mail.Time {
	reports := map[string]mail.Time{}
	for d := range v.Databases() {
		isSite := len(v.Servers(d.Name)) > 0
		for _, c := range d.Copies {
			if c.Name != d.Active && (isSite || d.ArePartners(d.Active, c.Name)) {
				reports[d.Name] = max(reports[d.Name], d.ReplicationOf(c.Name).ReportedAt, d.ReplicationOf(d.Active).ReportedAt)
			}
		}
	}
	return reports
}

// isSyncSilent reports whether d's replication service has stopped reporting. It
// can't report without a quorum.
func (e *evaluator) isSyncSilent(d *api.Database) bool {
	last := e.partnerReports[d.Name]
	return last != 0 && e.now.Sub(max(last, e.quorumSince)) > maxSyncSilence
}

// evaluateSyncSilence adds a problem if the replication service has stopped
// reporting. Otherwise nothing would show up until hours later, when the
// passive server was already far behind.
func (e *evaluator) evaluateSyncSilence(d *api.Database) {
	if !e.isSyncSilent(d) || e.serverFaultStopsReplication(d) {
		return
	}

	key := "database " + d.Name + ": the replication service is not reporting"
	e.warnWithKey(key, fmt.Sprintf("%s; mailboxes were last synced %s ago", key, e.formatAge(e.partnerReports[d.Name])),
		advise("Restart the service on both servers", "systemctl restart mailraft-host"),
		advise("If that does not help, check its log", replicationLog))
}

// evaluateReplication adds problems if the passive copy c, or some of its
// mailboxes, isn't keeping up with the active copy.
func (e *evaluator) evaluateReplication(d *api.Database, c api.DatabaseCopy) {
	r := c.Replication
	if r == nil { // c is the active copy
		return
	}

	// If a known server fault has stopped replication, report that fault rather
	// than its symptoms. A stale copy is still reported, since its lag has used
	// up too much of the Safety Net's hold time, whatever the cause.
	isExplained := e.serverFaultStopsReplication(d)
	if r.Failures > 0 && !isExplained { // number of mailboxes that failed to replicate
		key := fmt.Sprintf("database %s: replication to copy %s has failed", d.Name, c.Name)
		if len(r.Failed) > 0 && r.Failed[0].Mailbox == api.AllMailboxes {
			key += " for all mailboxes"
		}
		e.add(problem{
			key:      key,
			extent:   r.Failures,
			text:     fmt.Sprintf("database %s: copy %s: %s", d.Name, c.Name, r.DescribeFailures()+r.DescribeFailoverLoss(e.now)),
			headline: fmt.Sprintf("Replication of %s to copy %s has failed for some or all mailboxes.", d.Name, c.Name),
			fixes:    []fix{fixReplication},
		})
	}

	// Waiting counts the mailboxes that await either seeding or an overdue
	// sync, so don't report slow replication if seeding accounts for all of
	// them. Seeding.Mailboxes may include failed mailboxes, but Waiting
	// doesn't, so subtract the failures before comparing.
	switch {
	case isExplained:
	case r.Unseeded:
		e.reportUnseededCopy(d, c)
	case r.Waiting > 0 && r.Waiting <= r.Seeding.Mailboxes-r.Failures:
		e.reportSeedingMailboxes(d, c)
	default:
		e.evaluateReplicationSpeed(d, c)
	}

	if r.Stale {
		e.reportStaleCopy(d, c)
	}
	if r.StaleSubscriptions > 0 && !isExplained {
		e.reportStaleSubscriptions(d, c)
	}
	if r.NeedsRestart {
		e.reportOutdatedService(d)
	}
}

func (e *evaluator) reportOutdatedService(d *api.Database) {
	key := "database " + d.Name + ": Dovecot's settings have changed since replication started"
	e.warnWithKey(key, key, advise("Once both servers have the same settings, rerun setup on both", "mailraft dovecot setup"))
}

func (e *evaluator) reportStaleSubscriptions(d *api.Database, c api.DatabaseCopy) {
	key := fmt.Sprintf("database %s: copy %s has outdated folder subscriptions", d.Name, c.Name)
	e.add(problem{
		key:      key,
		extent:   c.Replication.StaleSubscriptions,
		text:     fmt.Sprintf("%s; mailboxes affected: %d", key, c.Replication.StaleSubscriptions),
		headline: fmt.Sprintf("Some users may have to resubscribe to folders after a failover of %s. No mail is at risk.", d.Name),
		fixes:    []fix{advise("Find the mailboxes and the cause on the mailbox servers", replicationLog+" -g subscriptions")},
	})
}

// reportUnseededCopy adds a problem for a new or wiped copy whose initial sync
// hasn't finished.
func (e *evaluator) reportUnseededCopy(d *api.Database, c api.DatabaseCopy) {
	r := c.Replication
	key := fmt.Sprintf("database %s: copy %s is new or was wiped, and is not seeded yet", d.Name, c.Name)
	e.add(problem{
		key:      key,
		text:     key + "; " + cmp.Or(r.DescribeSeeding(), fmt.Sprint("mailboxes left: ", r.Waiting+r.Failures)),
		headline: fmt.Sprintf("%s would not fail over to copy %s because the initial sync has not finished.", d.Name, c.Name),
		fixes:    []fix{advise("Wait for the initial sync, or check the replication service's log", replicationLog)},
	})
}

// reportSeedingMailboxes adds a problem for individual mailboxes that are being
// seeded on an otherwise ready copy.
func (e *evaluator) reportSeedingMailboxes(d *api.Database, c api.DatabaseCopy) {
	key := fmt.Sprintf("database %s: some mailboxes on copy %s are being seeded", d.Name, c.Name)
	e.add(problem{
		key:      key,
		text:     key + "; " + c.Replication.DescribeSeeding(),
		headline: fmt.Sprintf("If %s failed over to copy %s, some users would be missing their older mail.", d.Name, c.Name),
		fixes:    []fix{advise("Wait, or list the affected mailboxes", "mailraft database show", d.Name)},
	})
}

// evaluateReplicationSpeed adds a problem if mailboxes are waiting to be
// replicated, and either the whole copy or individual mailboxes have fallen
// behind.
func (e *evaluator) evaluateReplicationSpeed(d *api.Database, c api.DatabaseCopy) {
	r := c.Replication
	// Behind doesn't cover individual mailboxes that lag further than the rest.
	isCopyBehind := r.Behind.Std() > time.Minute
	isAnythingBehind := isCopyBehind || r.HasLaggingMailboxes()
	isSlow := r.Waiting > 0 && isAnythingBehind
	if !isSlow {
		return
	}

	key := fmt.Sprintf("database %s: replication to copy %s is slow", d.Name, c.Name)
	text := key
	if isCopyBehind {
		text += ": " + r.Describe(e.now)
	}
	e.add(problem{
		key:      key,
		extent:   r.Waiting,
		text:     fmt.Sprintf("%s; mailboxes waiting: %d%s", text, r.Waiting, r.DescribeFailoverLoss(e.now)),
		headline: fmt.Sprintf("Replication of %s to copy %s is falling behind.", d.Name, c.Name),
		fixes:    []fix{advise("If this persists, check the load on both mailbox servers", "mailraft database show", d.Name)},
	})
}

// reportStaleCopy adds a problem for a stale copy, one whose lag is a large
// enough share of the Safety Net's hold time that an administrator needs to
// intervene.
func (e *evaluator) reportStaleCopy(d *api.Database, c api.DatabaseCopy) {
	state := c.Replication.Describe(e.now)
	key := fmt.Sprintf("database %s: copy %s is stale", d.Name, c.Name)
	p := problem{
		key:      key,
		text:     key + ": " + state,
		headline: fmt.Sprintf("Copy %s of %s is not keeping up with the active copy: %s.", c.Name, d.Name, state),
	}

	show := advise("See how far behind copy "+c.Name+" is", "mailraft database show", d.Name)
	hasFailedOver := d.Request != "" // every activation but the first creates a resubmit request
	failedOverToNonLive := hasFailedOver && !d.ActiveCopy().Live
	switch {
	case c.Live && failedOverToNonLive:
		// New mail is going to a server that doesn't share this copy's storage.
		p.text += fmt.Sprintf("; a live copy only stays in sync with other live copies, and active copy %s is not live", d.Active)
		activate := advise("Activate copy "+c.Name+" and resubmit the mail it is missing",
			"mailraft database activate", d.Name, "--copy", c.Name)
		p.fixes = append([]fix{activate}, adviseDeclaringLive(d, d.ActiveCopy())...)
	case c.Live:
		// A live copy falls behind while it isn't healthy. It doesn't rely on
		// the replication service, so there's no fix to suggest.
	case c.DataThrough != 0:
		// Replication has reported on this copy before. Don't suggest declaring
		// it live, which would hide the fact that it's missing mail.
		p.fixes = []fix{fixReplication, show}
	default:
		// Replication has never reported on this copy. Either it's broken, or
		// the administrator forgot to declare the copy live.
		p.fixes = append([]fix{fixReplication, show}, adviseDeclaringLive(d, c)...)
	}
	e.add(p)
}

// evaluateQuarantinedMail adds a problem if mail has disappeared from one of
// the mailbox servers. Only an administrator can tell whether it was lost or
// deliberately deleted, so replication quarantines it until they decide.
func (e *evaluator) evaluateQuarantinedMail(d *api.Database) {
	if d.Quarantine == nil {
		return
	}

	user := "USER"
	if len(d.Quarantine.Named) > 0 {
		user = d.Quarantine.Named[0].Mailbox
	}
	e.add(problem{
		key:    fmt.Sprintf("database %s: mail is quarantined", d.Name),
		extent: d.Quarantine.Count,
		text:   fmt.Sprintf("database %s: %s", d.Name, api.DescribeQuarantine(d.Quarantine)),
		headline: fmt.Sprintf("Some mailboxes in %s may have lost messages. "+
			"The messages are quarantined until you recover them or accept the loss. Quarantine alone does not suspend replication.", d.Name),
		fixes: []fix{
			advise("List the quarantined mail on either mailbox server", "mailraft dovecot quarantine"),
			advise("If it was lost, recover it on either server", "mailraft dovecot recover", user),
			advise("If it was deleted on purpose, or came back with an old snapshot, accept the loss on either server",
				"mailraft dovecot accept-loss", user),
		},
	})
}

// evaluateWipedMailboxes adds a problem if both mailbox servers have lost a
// user's mail, so that replication can't repair it.
func (e *evaluator) evaluateWipedMailboxes(d *api.Database) {
	if d.WipedMailboxes == 0 {
		return
	}

	key := fmt.Sprintf("database %s: mail is gone from both servers", d.Name)
	e.add(problem{
		critical: true,
		key:      key,
		extent:   d.WipedMailboxes,
		text:     fmt.Sprintf("%s; mailboxes affected: %d", key, d.WipedMailboxes),
		headline: fmt.Sprintf("Some mailboxes in %s have lost most or all of their mail on both servers. "+
			`Restore them from a backup; see "Mail is gone from both servers" in docs/pair/restore-mail.md.`, d.Name),
		fixes: []fix{advise("List the mailboxes on either mailbox server", "mailraft dovecot quarantine")},
		lastResort: []fix{
			advise("If the mail can't be restored, or was deleted on purpose, accept the loss", "mailraft dovecot accept-loss", "USER"),
		},
	})
}

// adviseDeclaringLive suggests declaring c live. It returns nil if d's copies
// could lag, for example because a replication tool has reported on one of
// them. Almost nothing is resubmitted after a failover to a live copy, so
// declaring a lagging copy live would lose mail.
func adviseDeclaringLive(d *api.Database, c api.DatabaseCopy) []fix {
	if !d.CanSuggestLive() {
		return nil
	}
	return []fix{advise("Only if the storage for copy "+c.Name+" is shared or replicated synchronously",
		"mailraft database copy set", d.Name, c.Name, "--replication", "live")}
}
