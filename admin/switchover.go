package admin

import (
	"context"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// A switchover is a planned activation while the active copy still runs. The Safety Net can only send received mail
// again, so users would miss their last flags, moves and sent mail. If the service of a Dovecot pair replicates the
// two copies, a switchover therefore waits for it:
//
//  1. The database gets a deadline, which the service sees when it asks for the roles. Its mail waits in the queue.
//  2. The service keeps users out of the active copy, ends their sessions, synchronizes, and reports with that deadline.
//  3. If no mailbox has failed, the other copy is activated. Otherwise the deadline is removed, and users return.
//
// If this member dies meanwhile, the deadline passes, and users return as well.
//
// A forced switchover has the same round, so that one failed mailbox does not cost all other users their last changes. It
// activates the copy whatever the result is, and does not wait for a service that is known not to work.

// switchoverTime limits how long users are kept out.
const switchoverTime = 2 * time.Minute

// forcedTime limits the wait of a forced switchover, and the age of the last report of a service that counts as working.
const forcedTime = 30 * time.Second

// prepareSwitchover returns nil as soon as a command may be proposed. It waits only if the command is a switchover
// between two partners.
func (c *call) prepareSwitchover(body any, isForced bool) error {
	activate, isActivation := body.(command.Activate)
	if !isActivation {
		return nil
	}
	c.openView()
	d, _ := c.v.Database(activate.Database)
	isOutdated := d.Activation != activate.Activation // it will be refused, and must not close the copy that is active now
	isNeeded := d.ArePartners(activate.From, activate.Copy) && isKnownHealthy(c.v, d, activate.From)
	if isOutdated || !isNeeded {
		return nil
	}

	const margin = 5 * time.Second // the activation must come before users return
	limit := switchoverTime - margin
	if isForced {
		if !isWorking(d.ReplicationOf(activate.Copy), c.now) {
			return nil
		}
		limit = forcedTime
	}

	change := command.DatabaseChange{Op: ops.Switchover, Name: d.Name, Wait: mail.Duration(switchoverTime.Milliseconds())}
	if _, err := c.propose(command.KindDatabase, change); err != nil {
		return err
	}
	fault := c.awaitLastRun(activate, limit)
	if fault == "" || isForced && c.ctx.Err() == nil {
		return nil
	}
	change.Wait = 0
	_, _ = c.Proposer.Propose(context.WithoutCancel(c.ctx), command.KindDatabase, change) // if this fails, the deadline passes
	problem := api.Conflictf("the users of %s stay on copy %s, because %s; "+
		"to switch without the changes that could not be copied, add --force", d.Name, activate.From, fault)
	problem.Forceable = true
	return problem
}

// isWorking reports whether the service has just reported a round that can be expected to copy the last changes.
func isWorking(r *tables.Replication, now mail.Time) bool {
	hasFailedAsAWhole := len(r.Failed) > 0 && r.Failed[0].Mailbox == api.AllMailboxes
	return now.Sub(r.Reported) < forcedTime && !r.Unseeded && !hasFailedAsAWhole
}

// awaitLastRun waits for the report that answers a switchover. It returns why users would miss something on the new
// copy, or "". It also returns "" after another activation, which makes the state machine refuse this one.
func (c *call) awaitLastRun(activate command.Activate, limit time.Duration) (fault string) {
	ctx, cancel := context.WithTimeout(c.ctx, limit)
	defer cancel()

	for {
		c.openView()
		d, _ := c.v.Database(activate.Database)
		isSourceHealthy := isKnownHealthy(c.v, d, activate.From)
		c.closeView()

		switch r := d.ReplicationOf(activate.Copy); {
		case d.Activation != activate.Activation:
			return ""
		case d.Switchover == 0:
			return "another switchover of this database has failed"
		case r.Switchover == d.Switchover && r.Failures == 0:
			return ""
		case r.Switchover == d.Switchover:
			return (&api.Replication{Failures: r.Failures, Failed: r.Failed}).DescribeFailures()
		case !isSourceHealthy:
			return "that copy has stopped answering"
		}

		if !await.Sleep(ctx, pollInterval) {
			return "the synchronization has not ended a round in time"
		}
	}
}

// showRoles tells the replication which copy is active. The reply needs a quorum, because the replication replaces
// damaged mailboxes of the copy that it takes for the passive one.
func showRoles(c *call) (roles api.Roles, err error) {
	if err := c.openCurrentView(); err != nil {
		return roles, err
	}
	d, err := c.findDatabase()
	return api.Roles{Active: d.Active, Activation: d.Activation, Switchover: d.PendingSwitchover(c.now)}, err
}
