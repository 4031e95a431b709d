package admin

import (
	"cmp"
	"context"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/failover"
	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// A switchover is a planned activation while the active copy still runs. The Safety Net can only send received mail
// again, so users would miss their last flags, moves and sent mail. If the service of a Dovecot pair replicates the
// two copies, a switchover therefore waits for it:
//
//  1. The database gets a deadline for a catch-up, which the service sees when it asks for the roles. The service copies its
//     backlog while users still work, and reports with that deadline. If a mailbox has failed, the switchover ends here.
//  2. The database gets a deadline for the last run. Its mail waits in the queue.
//  3. The service keeps users out of the active copy, ends their sessions, synchronizes, and reports with that deadline.
//  4. If no mailbox has failed, the other copy is activated. Otherwise the deadline is removed, and users return.
//
// If this member dies meanwhile, the deadline passes, and users return as well.
//
// A forced switchover has the same round, so that one failed mailbox does not cost all other users their last changes. It
// activates the copy whatever the result is, and does not wait for a service that is known not to work.

// switchoverTime limits the catch-up, and then how long users are kept out.
const switchoverTime = 2 * time.Minute

// forcedTime limits the last run of a forced switchover, and the age of the last report of a service that counts as working.
const forcedTime = 30 * time.Second

// shutdownCatchUpTime limits the catch-up of a handover, because its host waits only for seconds.
const shutdownCatchUpTime = 5 * time.Second

// urgency says what a switchover waits for.
type urgency struct {
	isForced     bool // the copy is activated even if the last run fails
	isShutdown   bool // the active server is shutting down
	isUnattended bool // a server has asked for it, so it obeys the suspensions of automatic activations
}

// reportInterval is the pause between two looks for the report, during which users may be kept out.
const reportInterval = 20 * time.Millisecond

// prepareSwitchover returns nil as soon as a command may be proposed. It waits only if the command is a switchover
// between two partners.
func (c *call) prepareSwitchover(body any, u urgency) error {
	activate, isActivation := body.(command.Activate)
	if !isActivation {
		return nil
	}
	c.openView()
	d, _ := c.v.Database(activate.Database)
	isNeeded := d.ArePartners(activate.From, activate.Copy) && isKnownHealthy(c.v, d, activate.From)
	if !isNeeded {
		return nil
	}

	if u.isForced && !isWorking(d.ReplicationOf(activate.Copy), c.now) {
		return nil
	}

	const margin = 5 * time.Second // the activation must come before users return
	catchUpTime, lastRunTime := switchoverTime-margin, switchoverTime-margin
	switch {
	case u.isShutdown:
		catchUpTime = shutdownCatchUpTime
	case u.isForced:
		catchUpTime, lastRunTime = forcedTime/2, forcedTime
	}

	if err := c.runPhase(ops.CatchUp, activate, catchUpTime, u); err != nil {
		return err
	}
	return c.runPhase(ops.Switchover, activate, lastRunTime, u)
}

// runPhase asks the service for the catch-up or for the last run, and returns nil if the switchover may go on.
func (c *call) runPhase(phase ops.Op, activate command.Activate, limit time.Duration, u urgency) error {
	c.openView()
	d, _ := c.v.Database(activate.Database)
	if d.Activation != activate.Activation { // it will be refused, and must not close the copy that is active now
		return nil
	}

	change := command.DatabaseChange{Op: phase, Name: d.Name, Wait: mail.Duration(switchoverTime.Milliseconds())}
	if _, err := c.propose(command.KindDatabase, change); err != nil {
		return err
	}

	// A busy server may never catch up while its users work. A shutdown locks them out anyway, so it goes on to the last run.
	mayFail := u.isForced || u.isShutdown && phase == ops.CatchUp
	fault, details := c.awaitReport(phase, activate, limit, u)
	if fault == "" || mayFail && c.ctx.Err() == nil {
		return nil
	}

	change.Wait, change.Reason = 0, fault
	_, _ = c.Proposer.Propose(context.WithoutCancel(c.ctx), command.KindDatabase, change) // if this fails, the deadline passes
	problem := api.Conflictf("users of %s remain on copy %s because %s; to switch over without the unreplicated changes, add --force",
		d.Name, activate.From, cmp.Or(details, fault))
	problem.Forceable = true
	return problem
}

// isWorking reports whether the service has just reported a round that can be expected to copy the last changes.
func isWorking(r *tables.Replication, now mail.Time) bool {
	hasFailedAsAWhole := len(r.Failed) > 0 && r.Failed[0].Mailbox == api.AllMailboxes
	return now.Sub(r.Reported) < forcedTime && !r.Unseeded && !hasFailedAsAWhole
}

// awaitReport waits for the report that answers a phase. It returns why users would miss something on the new
// copy, or "". It also returns "" after another activation, which makes the state machine refuse this one.
// fault names no user. If mailboxes have failed, details is the same text with their names and errors.
func (c *call) awaitReport(phase ops.Op, activate command.Activate, limit time.Duration, u urgency) (fault, details string) {
	ctx, cancel := context.WithTimeout(c.ctx, limit)
	defer cancel()

	for {
		c.openView()
		d, _ := c.v.Database(activate.Database)
		isSourceHealthy := isKnownHealthy(c.v, d, activate.From)
		isBarred := u.isUnattended && c.isBarred(d, activate)
		c.closeView()

		r := d.ReplicationOf(activate.Copy)
		asked, answered := d.Switchover, r.Switchover
		if phase == ops.CatchUp {
			asked, answered = d.CatchUp, r.CatchUp
		}

		switch {
		case d.Activation != activate.Activation:
			return "", ""
		case asked == 0:
			return "another switchover of this database interrupted this one", ""
		case isBarred:
			return "the other copy is no longer eligible for activation", ""
		case answered == asked && r.Failures == 0:
			return "", ""
		case answered == asked:
			return "some mailboxes failed to sync", (&api.Replication{Failures: r.Failures, Failed: r.Failed}).DescribeFailures()
		case !isSourceHealthy:
			return "the active copy stopped responding", ""
		}

		if !await.Sleep(ctx, reportInterval) {
			return "replication did not catch up in time", ""
		}
	}
}

// isBarred reports whether the target of a switchover was suspended meanwhile, or its server has begun to shut down.
func (c *call) isBarred(d tables.Database, activate command.Activate) bool {
	target := d.Copy(activate.Copy)
	return target == nil || failover.IsSuspended(c.v.Tables, d, *target) || c.v.ServerOf(d.Name, target.Name).Reboot.IsDown()
}

// showRoles tells the replication which copy is active. The reply needs a quorum, because the replication replaces
// damaged mailboxes of the copy that it takes for the passive one.
func showRoles(c *call) (roles api.Roles, err error) {
	if err := c.openCurrentView(); err != nil {
		return roles, err
	}
	d, err := c.findDatabase()
	roles = api.Roles{Active: d.Active, Activation: d.Activation, LogTime: c.v.Applied().Time, Switchover: d.PendingSwitchover(c.now)}
	if d.CatchUp > c.now {
		roles.CatchUp = d.CatchUp
	}
	return roles, err
}
