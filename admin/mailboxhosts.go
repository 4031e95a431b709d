package admin

import (
	"fmt"
	"slices"
	"strings"

	"mailraft/admin/api"
	planner "mailraft/admin/directory"
	"mailraft/fsm/command"
	"mailraft/fsm/failover"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
	"mailraft/internal/phrase"
)

// hostPlan plans maintenance of a mailbox server by acting on every database
// copy on that host. An administrator can request these operations:
//
//   - ops.Vacate moves the active databases to other hosts, and suspends
//     automatic failover to this one.
//   - ops.Return lifts those suspensions and moves the databases back.
//   - ops.Resume lifts the suspensions without moving anything.
//
// The commands for ops.Vacate have Vacate set. That marks a suspension as
// Vacated, so that we don't lift one that an administrator set manually. It
// also makes an activation add the outgoing copy to the database's Vacated
// list.
//
// A rebooting server requests the other operations itself; see reboot.go.
type hostPlan struct {
	*plan
	host   string
	reason string
}

// planMailboxHost plans the operation in the request path for every copy on a host.
func planMailboxHost(base *plan, req api.HostRequest) error {
	p := hostPlan{plan: base, host: base.r.PathValue("host")}
	// Only an administrator may force an activation after a failed sync.
	p.urgency = urgency{isShutdown: p.op == ops.Handover, isUnattended: p.op == ops.Handover || p.op == ops.Failback}
	p.isForced = req.Force && !p.isUnattended
	p.reason = "back to " + p.host
	if p.op == ops.Vacate || p.op == ops.Handover {
		p.reason = "away from " + strings.ToLower(p.host)
	}
	p.reason += phrase.Prefix(": ", req.Reason)

	// If the server that would take over is still coming back from its own
	// reboot, give it a moment.
	if p.op == ops.Handover {
		if err := p.awaitStandby(); err != nil {
			return err
		}
	}

	var others []string // hosts of the other copies, to suggest if the name is misspelled
	var found, hasActive bool
	for d := range p.view.Databases() {
		for _, c := range d.Copies {
			if !isOnHost(c, p.host) {
				if host := c.Addr.HostPort(); host != "" { // a Maildir or socket has none
					others = append(others, host)
				}
				continue
			}
			found, hasActive = true, hasActive || c.Name == d.Active
			p.planCopy(d, c)
		}
	}

	if !found {
		slices.Sort(others)
		return api.NotFoundf(
			"no database has a copy on %s; known hosts: %s",
			p.host, strings.Join(slices.Compact(others), ", "))
	}

	// A later move, such as for a reboot, hides the failover that preceded it.
	if p.op == ops.Return && len(p.Items) == 0 && !hasActive {
		p.Warnf("%s has no active copy, and no move to undo; to move users there: mailraft database activate DATABASE --copy COPY", p.host)
	}
	return nil
}

func (p *hostPlan) planCopy(d tables.Database, c api.Copy) {
	switch p.op {
	case ops.Vacate:
		p.vacate(d, c)
	case ops.Return, ops.Resume:
		p.resumeCopy(d, c)
	case ops.Shutdown, ops.Boot:
		p.announce(d, c)
	case ops.Handover:
		p.handOver(d, c)
	case ops.Failback:
		p.failBack(d, c)
	}
}

// isOnHost reports whether c is on host, which may include a port.
func isOnHost(c api.Copy, host string) bool {
	return c.Addr.HostPort() != "" && (strings.EqualFold(c.Addr.Hostname(), host) || strings.EqualFold(c.Addr.HostPort(), host))
}

// vacate suspends automatic activation of c, unless it's already suspended. If
// c is active, it also activates the best copy on another host, skipping any
// that are unusable, suspended or lagged.
func (p *hostPlan) vacate(d tables.Database, c api.Copy) {
	if c.Suspended == nil {
		p.changeSuspension(d, c, ops.Suspend, ops.SuspendActivation)
	}
	if c.Name != d.Active {
		return
	}

	for _, candidate := range failover.RankCopies(p.view.Tables, d, p.now) {
		isAllowed := !isOnHost(candidate, p.host) && candidate.Suspended == nil && candidate.Lag == 0
		if isAllowed && p.isUsable(d, candidate) {
			p.activate(d, candidate)
			return
		}
	}
	p.explainNotMoved(d,
		fmt.Sprintf("remains on %s: no other copy is healthy and seeded; its mail will be queued while %[1]s is down", p.host))
}

// resumeCopy lifts the suspension that vacate put on c. For ops.Return, it also
// activates c if the database has been moved off it.
func (p *hostPlan) resumeCopy(d tables.Database, c api.Copy) {
	if c.Suspended != nil && c.Suspended.Vacated {
		p.changeSuspension(d, c, ops.Resume, ops.ResumeActivation)
	}
	if p.op != ops.Return || c.Name == d.Active || !wasMovedOff(d, c) {
		return
	}

	// A manual suspension doesn't prevent undoing ops.Vacate.
	isSuspended := c.Suspended != nil && !c.Suspended.Vacated && !slices.Contains(d.Vacated, c.Name)
	switch {
	case isSuspended || c.Lag != 0:
		p.explainNotMoved(d, fmt.Sprintf("remains on copy %s: copy %s is suspended or lagged; to activate it anyway: %s",
			d.Active, c.Name, phrase.ShellCommand("mailraft database activate", d.Name, "--copy", c.Name)))
	case p.isUsable(d, c):
		p.activate(d, c)
	default:
		p.explainNotMoved(d, fmt.Sprintf("remains on copy %s: copy %s is not yet healthy or not seeded; try again later", d.Active, c.Name))
	}
}

// wasMovedOff reports whether d left the passive copy c in a move that
// ops.Return should undo.
func wasMovedOff(d tables.Database, c api.Copy) bool {
	switch {
	case slices.Contains(d.Vacated, c.Name), c.Name == d.FailbackCopy():
		return true
	case c.Name != d.Previous, d.IsReturn:
		return false
	}
	// After a manual switchover, a suspension means that c was vacated while
	// passive, or that the administrator wants users to stay away.
	return d.IsFailover || c.Suspended == nil
}

// isUsable reports whether c can be activated without the administrator having
// chosen it explicitly. Among other things, it must be healthy and seeded.
func (p *hostPlan) isUsable(d tables.Database, c api.Copy) bool {
	return failover.RateCopy(p.view.Tables, d, c, p.now).Grade() != failover.Unusable
}

// changeSuspension plans to suspend or resume automatic activation of c. action
// is shown to the administrator, and op is sent to the state machine.
func (p *hostPlan) changeSuspension(d tables.Database, c api.Copy, action, op ops.Op) {
	p.AddItemAndStep(newItem(ops.Copy, d.Name+"/"+c.Name, action), command.KindDatabase, command.DatabaseChange{
		Op:     op,
		Name:   d.Name,
		Copies: []api.Copy{{Name: c.Name}},
		By:     p.req.By,
		Reason: p.reason,
		Vacate: p.op == ops.Vacate,
	})
}

// activate plans to make c the active copy. Any mail that c may be missing will
// be resubmitted from the Safety Net. activate warns if some of that mail is no
// longer available.
func (p *hostPlan) activate(d tables.Database, c api.Copy) {
	start := failover.ResubmitStartFor(p.view.Tables, d, c.Name, 0 /* no data-through override */, p.now)
	for _, warning := range activationWarnings(p.view, d, c, start, p.now) {
		p.Warnf("database %s: %s", d.Name, warning)
	}

	to := fmt.Sprintf("%s, resubmitting mail delivered since %s", c.Name, start.At)
	p.AddItems(api.ChangeItem{Kind: ops.Database, Name: d.Name, Action: ops.Activate, From: d.Active, To: to})
	// If it's unknown how current c is, all the retained mail will be resubmitted.
	planner.WarnFullResubmit(&p.Plan, p.plannerInput(p.ctx, p.view), d, c)
	// The command is rejected if From or Activation is out of date by the time
	// it's applied. IsHandover marks a reboot's moves, which also yield to a
	// suspension or a canceled failback.
	p.AddStep(command.KindActivate, command.Activate{
		Database:   d.Name,
		Copy:       c.Name,
		From:       d.Active,
		Activation: d.Activation,
		By:         p.req.By,
		Reason:     p.reason,
		Vacate:     p.op == ops.Vacate,
		IsHandover: p.op == ops.Handover || p.op == ops.Failback,
		IsReturn:   p.op == ops.Return || p.op == ops.Failback,
	})
}

func (p *hostPlan) explainNotMoved(d tables.Database, reason string) {
	p.AddItems(skipItem(api.ChangeItem{Kind: ops.Database, Name: d.Name}, reason))
}
