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

// A server of a site asks for four things around its reboot: ops.Shutdown and ops.Handover before it, and ops.Boot and
// ops.Failback after it. This file plans them. No administrator has chosen these switchovers, so they are never forced.
// fsm/failover/reboot.go has the rules.

const (
	// standbyPatience is how long a handover waits for another server that is just returning from its own reboot.
	standbyPatience = 15 * time.Second
	// recoveryTime is how long after its boot a server is expected to become ready by itself.
	recoveryTime = time.Minute
)

// announce records the shutdown or the boot of the server of a copy. A restart of its service looks like a boot, and changes nothing.
func (p *hostPlan) announce(d tables.Database, c api.Copy) {
	if p.op == ops.Boot && !p.v.ServerOf(d.Name, c.Name).Reboot.IsDown() {
		return
	}

	change := command.DatabaseChange{Op: p.op, Name: d.Name, Copies: []api.Copy{{Name: c.Name}}}
	p.addChange(newItem(ops.Copy, d.Name+"/"+c.Name, p.op), command.KindDatabase, change)
}

// handOver moves the users of a server that shuts down to the best other copy that is ready.
func (p *hostPlan) handOver(d tables.Database, c api.Copy) {
	if c.Name != d.Active {
		return
	}

	if target, obstacle := p.chooseHandover(d); target != nil {
		p.activate(d, *target)
	} else {
		p.stay(d, obstacle)
	}
}

// chooseHandover returns the copy that gets the users of this host, or else a sentence about why there is none.
func (p *hostPlan) chooseHandover(d tables.Database) (target *api.Copy, obstacle string) {
	obstacle = "There is no other server."
	for _, x := range failover.RankCopies(p.v.Tables, d, p.now) {
		if isOnHost(x, p.host) {
			continue
		}
		if obstacle = failover.FindHandoverObstacle(p.v.Tables, d, x, failover.NameServer(x.Name), p.now); obstacle == "" {
			return &x, ""
		}
	}
	return nil, obstacle
}

// awaitStandby delays a handover while the other server returns from its own reboot, as when a script reboots both in a row.
// The users go on working meanwhile. It leaves a current view open.
func (p *hostPlan) awaitStandby() error {
	ctx, cancel := context.WithTimeout(p.ctx, standbyPatience)
	defer cancel()

	for !p.order.DryRun && slices.ContainsFunc(slices.Collect(p.v.Databases()), p.expectsStandby) {
		p.closeView()
		if !await.Sleep(ctx, 10*reportInterval) {
			return p.openCurrentView()
		}
		p.openView()
	}
	return nil
}

// expectsStandby reports whether a database that is active on this host has no ready copy, but may soon have one.
func (p *hostPlan) expectsStandby(d tables.Database) bool {
	if active := d.ActiveCopy(); active == nil || !isOnHost(*active, p.host) {
		return false
	}

	isReturning := func(r tables.ServerRecord) bool {
		return r.Copy != d.Active && (r.Reboot.IsDown() || p.now.Sub(r.Reboot.BootedAt) < recoveryTime)
	}
	target, _ := p.chooseHandover(d)
	return target == nil && slices.ContainsFunc(p.v.Servers(d.Name), isReturning)
}

// failBack returns the users to a copy on this host, if it is the designated one and nothing stands in the way.
func (p *hostPlan) failBack(d tables.Database, c api.Copy) {
	if c.Name == d.Active || c.Name != d.Designated() {
		return
	}

	if obstacle := failover.FindFailbackObstacle(p.v.Tables, d, failover.NameServer(c.Name), p.now); obstacle != "" {
		p.stay(d, obstacle)
	} else {
		p.activate(d, c)
	}
}
