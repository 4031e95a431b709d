package admin

import (
	"context"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/failover"
	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/internal/mail/ops"
)

// This file plans the operations that a mailbox server requests when it
// reboots, so that its users stay served and end up back where they started.
// p.host is that server, and planMailboxHost (mailboxhosts.go) plans the
// operation for each database copy on it. A switchover, which p.activate plans,
// makes another copy active after a final sync.
//
//   - ops.Shutdown records that the server is going down.
//   - ops.Handover switches its users over to another server, the standby.
//   - ops.Boot records that the server is back.
//   - ops.Failback switches the users back again.
//
// These switchovers are unattended, so they're never forced: if the latest
// changes can't be replicated, the users stay where they are. The eligibility
// rules are in fsm/failover/reboot.go.

const (
	// standbyTimeout is how long a handover waits for another server to come
	// back from its own reboot.
	standbyTimeout = 15 * time.Second
	// bootGracePeriod is how long after booting a server is still expected to
	// become ready without intervention.
	bootGracePeriod = time.Minute
)

// announce plans recording that the server of copy c is shutting down or has
// booted, depending on p.op. Restarting the server's service also looks like a
// boot, so a boot is ignored unless a shutdown was recorded first.
func (p *hostPlan) announce(d tables.Database, c api.Copy) {
	if p.op == ops.Boot && !p.view.ServerOf(d.Name, c.Name).Reboot.IsDown() {
		return
	}

	change := command.DatabaseChange{Op: p.op, Name: d.Name, Copies: []api.Copy{{Name: c.Name}}}
	p.AddItemAndStep(newItem(ops.Copy, d.Name+"/"+c.Name, p.op), command.KindDatabase, change)
}

// handOver plans a switchover from c, whose server is shutting down, to the
// best eligible copy on another host. It does nothing if c is passive.
func (p *hostPlan) handOver(d tables.Database, c api.Copy) {
	if c.Name != d.Active {
		return
	}

	if target, obstacle := p.chooseHandover(d); target != nil {
		p.activate(d, *target)
	} else {
		p.explainNotMoved(d, obstacle)
	}
}

// chooseHandover returns the best eligible copy to take over this host's users.
// If there's none, it returns nil and a sentence for the administrator, which
// explains why the last candidate tried isn't eligible.
func (p *hostPlan) chooseHandover(d tables.Database) (target *api.Copy, obstacle string) {
	obstacle = "There is no other server."
	for _, c := range failover.RankCopies(p.view.Tables, d, p.now) {
		if isOnHost(c, p.host) {
			continue
		}
		if obstacle = failover.HandoverObstacle(p.view.Tables, d, c, failover.ServerLabelForCopy(c.Name), p.now); obstacle == "" {
			return &c, ""
		}
	}
	return nil, obstacle
}

// awaitStandby runs before any handover is planned. It waits for up to
// standbyTimeout while the other server comes back from its own reboot, as
// happens when a script reboots both in quick succession. Users aren't affected
// by the wait.
//
// It polls by reopening p.view, which also advances p.now, and leaves the view
// open unless it fails. A timeout isn't an error, since handOver will report
// why it can't move the users. It only fails if it then can't catch up with the
// leader.
func (p *hostPlan) awaitStandby() error {
	ctx, cancel := context.WithTimeout(p.ctx, standbyTimeout)
	defer cancel()

	for !p.req.DryRun && slices.ContainsFunc(slices.Collect(p.view.Databases()), p.expectsStandby) {
		p.closeView()
		if !await.Sleep(ctx, 10*reportPollInterval) {
			return p.openCaughtUpView()
		}
		p.openView()
	}
	return nil
}

// expectsStandby reports whether d is active on this host and has no handover
// target yet, but may get one soon because another server is rebooting.
func (p *hostPlan) expectsStandby(d tables.Database) bool {
	if active := d.ActiveCopy(); active == nil || !isOnHost(*active, p.host) {
		return false
	}

	isRebooting := func(r tables.ServerRecord) bool {
		return r.Copy != d.Active && (r.Reboot.IsDown() || p.now.Sub(r.Reboot.BootedAt) < bootGracePeriod)
	}
	target, _ := p.chooseHandover(d)
	return target == nil && slices.ContainsFunc(p.view.Servers(d.Name), isRebooting)
}

// failBack plans a switchover back to c if it's currently passive and is the
// failback copy, the one that users were on before the reboot. If something
// prevents that, the plan reports why.
func (p *hostPlan) failBack(d tables.Database, c api.Copy) {
	if c.Name == d.Active || c.Name != d.FailbackCopy() {
		return
	}

	if obstacle := failover.FailbackObstacle(p.view.Tables, d, failover.ServerLabelForCopy(c.Name), p.now); obstacle != "" {
		p.explainNotMoved(d, obstacle)
	} else {
		p.activate(d, c)
	}
}
