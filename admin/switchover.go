package admin

import (
	"context"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/command"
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

// switchoverTime limits how long users are kept out.
const switchoverTime = 2 * time.Minute

// prepareSwitchover returns nil as soon as a command may be proposed. It waits only if the command is a switchover
// between two partners, and is not forced.
func (c *call) prepareSwitchover(body any, isForced bool) error {
	activate, isActivation := body.(command.Activate)
	if !isActivation || isForced {
		return nil
	}
	c.openView()
	d, _ := c.v.Database(activate.Database)
	isOutdated := d.Activation != activate.Activation // it will be refused, and must not close the copy that is active now
	isNeeded := d.ArePartners(activate.From, activate.Copy) && isKnownHealthy(c.v, d, activate.From)
	if isOutdated || !isNeeded {
		return nil
	}

	change := command.DatabaseChange{Op: ops.Switchover, Name: d.Name, Wait: mail.Duration(switchoverTime.Milliseconds())}
	if _, err := c.propose(command.KindDatabase, change); err != nil {
		return err
	}
	fault := c.awaitLastRun(activate)
	if fault == "" {
		return nil
	}
	change.Wait = 0
	_, _ = c.Proposer.Propose(context.WithoutCancel(c.ctx), command.KindDatabase, change) // if this fails, the deadline passes
	problem := api.Conflictf("the users of %s stay on copy %s, because %s; "+
		"to switch without their last changes, add --force", d.Name, activate.From, fault)
	problem.Forceable = true
	return problem
}

// awaitLastRun waits for the report that answers a switchover. It returns why users would miss something on the new
// copy, or "". It also returns "" after another activation, which makes the state machine refuse this one.
func (c *call) awaitLastRun(activate command.Activate) (fault string) {
	const margin = 5 * time.Second // the activation must come before users return
	ctx, cancel := context.WithTimeout(c.ctx, switchoverTime-margin)
	defer cancel()
	for {
		c.openView()
		d, _ := c.v.Database(activate.Database)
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
		}
		if !await.Sleep(ctx, pollInterval) {
			return "the service mailraft-dovecot has not ended a synchronization in time"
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
