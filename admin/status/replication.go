package status

import (
	"cmp"
	"fmt"
	"time"

	"mailraft/admin/api"
)

// A mailbox database has one active copy, which is the server that gets its mail, and passive copies. The mailbox servers
// replicate the active copy to the passive ones, and mailraft only learns how far they are. After a failover, mailraft sends the
// new copy the mail that it lacks. But mailraft keeps delivered mail only for a limited time, so a copy that is too far behind
// would lose mail. This file warns before that happens.
//
// mailraft has two ways to know how complete a copy is:
//
//   - The replication reports the time up to which the copy is complete. That is DataThrough, which is 0 without any report.
//   - An administrator has declared the copy live, for example because its storage is shared. A live copy counts as
//     complete whenever it is healthy.

// replicationLog is the command that shows the log of the service that synchronizes two Dovecot servers.
const replicationLog = "journalctl -u mailraft-host"

var repairReplication = advise("Fix replication. For a Dovecot pair replicated by mailraft, check the log on those servers", replicationLog)

// judgeReplication reports a passive copy that does not follow the active copy, as a whole or for some mailboxes.
func (j *judgement) judgeReplication(d *api.Database, c api.DatabaseCopy) {
	r := c.Replication
	if r == nil { // the active copy has none
		return
	}

	// If a known fault of a server stops the replication, the status names that fault instead of its consequences.
	isExplained := j.serverFaultStopsReplication(d)
	if r.Failures > 0 && !isExplained { // Failures counts the mailboxes that could not be replicated
		j.add(problem{
			key:      fmt.Sprintf("database %s: replication to copy %s has failed", d.Name, c.Name),
			text:     fmt.Sprintf("database %s: copy %s: %s", d.Name, c.Name, r.DescribeFailures()+r.DescribeLoss(j.now)),
			headline: fmt.Sprintf("Replication of %s to copy %s has failed for some or all mailboxes.", d.Name, c.Name),
			remedies: []remedy{repairReplication},
		})
	}

	// Mailboxes always wait while a new copy is seeded, so that does not count as slow.
	switch {
	case isExplained:
	case r.Unseeded:
		j.reportUnseededCopy(d, c)
	case r.Waiting > 0 && r.Waiting <= r.Seeding.Mailboxes-r.Failures: // no other mailbox waits
		j.reportFirstCopies(d, c)
	default:
		j.judgeReplicationSpeed(d, c)
	}

	if r.Stale {
		j.reportStaleCopy(d, c)
	}
	if r.StaleSubscriptions > 0 && !isExplained {
		j.reportStaleSubscriptions(d, c)
	}
}

func (j *judgement) reportStaleSubscriptions(d *api.Database, c api.DatabaseCopy) {
	key := fmt.Sprintf("database %s: copy %s has outdated folder subscriptions", d.Name, c.Name)
	j.add(problem{
		key:      key,
		text:     fmt.Sprintf("%s; mailboxes affected: %d", key, c.Replication.StaleSubscriptions),
		headline: fmt.Sprintf("Some users may have to resubscribe to folders after a failover of %s. No mail is at risk.", d.Name),
		remedies: []remedy{advise("Find the mailboxes and the cause on the mailbox servers", replicationLog+" -g subscriptions")},
	})
}

// reportUnseededCopy reports a new or emptied copy that has not got all mailboxes yet.
func (j *judgement) reportUnseededCopy(d *api.Database, c api.DatabaseCopy) {
	r := c.Replication
	key := fmt.Sprintf("database %s: copy %s is new or was wiped, and is not seeded yet", d.Name, c.Name)
	j.add(problem{
		key:      key,
		text:     key + "; " + cmp.Or(r.DescribeSeeding(), fmt.Sprint("mailboxes left: ", r.Waiting+r.Failures)),
		headline: fmt.Sprintf("%s would not fail over to copy %s because the initial sync has not finished.", d.Name, c.Name),
		remedies: []remedy{advise("Wait for the initial sync, or check the replication service's log", replicationLog)},
	})
}

// reportFirstCopies reports single mailboxes that are being seeded, while the copy as a whole is ready.
func (j *judgement) reportFirstCopies(d *api.Database, c api.DatabaseCopy) {
	key := fmt.Sprintf("database %s: some mailboxes on copy %s are being seeded", d.Name, c.Name)
	j.add(problem{
		key:      key,
		text:     key + "; " + c.Replication.DescribeSeeding(),
		headline: fmt.Sprintf("If %s failed over to copy %s, some users would be missing their older mail.", d.Name, c.Name),
		remedies: []remedy{advise("Wait, or list the affected mailboxes", "mailraft database show", d.Name)},
	})
}

// judgeReplicationSpeed reports that mailboxes wait to be copied, if the whole copy or single mailboxes have fallen behind.
func (j *judgement) judgeReplicationSpeed(d *api.Database, c api.DatabaseCopy) {
	r := c.Replication
	isCopyBehind := r.Behind.Std() > time.Minute        // the time since the copy was last known to be complete
	isAnythingBehind := isCopyBehind || r.NeedsRepair() // a single mailbox is behind the others
	isSlow := r.Waiting > 0 && isAnythingBehind
	if !isSlow {
		return
	}

	key := fmt.Sprintf("database %s: replication to copy %s is slow", d.Name, c.Name)
	text := key
	if isCopyBehind {
		text += ": " + r.Describe(j.now)
	}
	j.add(problem{
		key:      key,
		text:     fmt.Sprintf("%s; mailboxes waiting: %d%s", text, r.Waiting, r.DescribeLoss(j.now)),
		headline: fmt.Sprintf("Replication of %s to copy %s is falling behind.", d.Name, c.Name),
		remedies: []remedy{advise("If this persists, check the load on both mailbox servers", "mailraft database show", d.Name)},
	})
}

// reportStaleCopy reports a copy that is so far behind that an administrator must act.
func (j *judgement) reportStaleCopy(d *api.Database, c api.DatabaseCopy) {
	state := c.Replication.Describe(j.now)
	key := fmt.Sprintf("database %s: copy %s is stale", d.Name, c.Name)
	p := problem{
		key:      key,
		text:     key + ": " + state,
		headline: fmt.Sprintf("Copy %s of %s is not keeping up with the active copy: %s.", c.Name, d.Name, state),
	}

	show := advise("See how far behind copy "+c.Name+" is", "mailraft database show", d.Name)
	hasFailedOver := d.Request != "" // each activation creates a request that sends the missing mail
	failedOverToNonLive := hasFailedOver && !d.ActiveCopy().Live
	switch {
	case c.Live && failedOverToNonLive:
		// New mail goes to a server that does not share the storage of this copy.
		p.text += fmt.Sprintf("; a live copy only stays in sync with other live copies, and active copy %s is not live", d.Active)
		activate := advise("Activate copy "+c.Name+" and resubmit the mail it is missing",
			"mailraft database activate", d.Name, "--copy", c.Name)
		p.remedies = append([]remedy{activate}, adviseDeclaringLive(d, d.ActiveCopy())...)
	case c.Live:
		// A live copy has no replication that could be repaired.
	case c.DataThrough != 0:
		// The replication has reported before. Declaring the copy live would hide the mail that it is known to lack.
		p.remedies = []remedy{repairReplication, show}
	default:
		// The replication has never reported. It may be broken, or the administrator has forgotten to declare the copy live.
		p.remedies = append([]remedy{repairReplication, show}, adviseDeclaringLive(d, c)...)
	}
	j.add(p)
}

// judgeQuarantinedMail reports mail that has vanished from one mailbox server. Only an administrator can know whether it was lost
// or deleted on purpose. Until then the replication keeps it in quarantine.
func (j *judgement) judgeQuarantinedMail(d *api.Database) {
	if d.Quarantine == nil {
		return
	}

	user := "USER"
	if len(d.Quarantine.Named) > 0 {
		user = d.Quarantine.Named[0].Mailbox
	}
	j.add(problem{
		key:  fmt.Sprintf("database %s: mail is quarantined", d.Name),
		text: fmt.Sprintf("database %s: %s", d.Name, api.DescribeQuarantine(d.Quarantine)),
		headline: fmt.Sprintf("Some mailboxes in %s may have lost messages. "+
			"The messages are quarantined until you recover them or accept the loss. Quarantine alone does not suspend replication.", d.Name),
		remedies: []remedy{
			advise("List the quarantined mail on either mailbox server", "mailraft dovecot quarantine"),
			advise("If it was lost, recover it on either server", "mailraft dovecot recover", user),
			advise("If it was deleted on purpose, accept the loss on either server", "mailraft dovecot accept-loss", user),
		},
	})
}

// adviseDeclaringLive returns the advice to declare a copy live. A failover sends a live copy almost no mail, so this advice
// would lose mail if the copy can lag, for example because a tool replicates it. Then the function returns nothing.
func adviseDeclaringLive(d *api.Database, c api.DatabaseCopy) []remedy {
	if !d.MayBeLive() {
		return nil
	}
	return []remedy{advise("Only if the storage for copy "+c.Name+" is shared or replicated synchronously",
		"mailraft database copy set", d.Name, c.Name, "--replication", "live")}
}
