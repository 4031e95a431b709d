package admin

import (
	"fmt"
	"net/url"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/failover"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// hostPlan moves mailbox databases away from a mailbox server before its maintenance (ops.Vacate), and back
// afterwards (ops.Return). To move a database means to activate its copy on another server. During the
// maintenance, automatic failover to the copies on the host is suspended. These suspensions are marked as
// Vacated, so that the return ends only them, and not a suspension that an administrator has set by hand.
// ops.Resume ends the suspensions like ops.Return, but moves no database. reboot.go has the operations that a server asks for itself.
type hostPlan struct {
	*plan
	host   string
	reason string
}

// planMailboxHost plans the operation in the path for all copies on a host.
func planMailboxHost(base *plan, order api.HostOrder) error {
	p := hostPlan{plan: base, host: base.r.PathValue("host")}
	p.urgency = urgency{isShutdown: p.op == ops.Handover, isUnattended: p.op == ops.Handover || p.op == ops.Failback}
	p.isForced = order.Force && !p.isUnattended
	p.reason = "back to " + p.host
	if p.op == ops.Vacate || p.op == ops.Handover {
		p.reason = "away from " + strings.ToLower(p.host)
	}
	p.reason += mail.Prefix(": ", order.Reason)

	if p.op == ops.Handover {
		if err := p.awaitStandby(); err != nil {
			return err
		}
	}

	var others []string // hosts of the other copies, as a hint if the name is misspelled
	found := false
	for d := range p.v.Databases() {
		for _, c := range d.Copies {
			if !isOnHost(c, p.host) {
				if u, err := url.Parse(c.Addr); err == nil && u.Host != "" { // a Maildir has no host
					others = append(others, u.Host)
				}
				continue
			}
			found = true
			p.planCopy(d, c)
		}
	}

	if !found {
		slices.Sort(others)
		return api.NotFoundf(
			"no database has a copy on %s; known hosts: %s",
			p.host, strings.Join(slices.Compact(others), ", "))
	}
	return nil
}

// planCopy plans the operation for one copy on the host.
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

// isOnHost reports whether a copy is on a host, which may be given with its port.
func isOnHost(c api.Copy, host string) bool {
	u, err := url.Parse(c.Addr)
	if err != nil || u.Host == "" {
		return false
	}
	return strings.EqualFold(u.Hostname(), host) || strings.EqualFold(u.Host, host)
}

// vacate suspends the automatic activation of a copy on the host. If that copy is active, vacate
// activates the best copy on another host. That copy must be usable, must not be suspended, and must have no lag,
// which is a delay with which it follows the active copy on purpose.
func (p *hostPlan) vacate(d tables.Database, c api.Copy) {
	if c.Suspended == nil {
		p.changeActivation(d, c, ops.Suspend, ops.SuspendActivation)
	}
	if c.Name != d.Active {
		return
	}

	for _, x := range failover.RankCopies(p.v.Tables, d, p.now) {
		isAllowed := !isOnHost(x, p.host) && x.Suspended == nil && x.Lag == 0
		if isAllowed && p.isUsable(d, x) {
			p.activate(d, x)
			return
		}
	}
	p.stay(d, fmt.Sprintf("remains on %s: no other copy is healthy and seeded; its mail will be queued while %[1]s is down", p.host))
}

// resumeCopy allows the automatic activation of a copy again. For ops.Return, it also activates the
// copy if the copy was active before.
func (p *hostPlan) resumeCopy(d tables.Database, c api.Copy) {
	if c.Suspended != nil && c.Suspended.Vacated {
		p.changeActivation(d, c, ops.Resume, ops.ResumeActivation)
	}
	hasLeft := c.Name == d.Previous || c.Name == d.Designated() || slices.Contains(d.Vacated, c.Name)
	shouldReturn := p.op == ops.Return && c.Name != d.Active && hasLeft
	switch {
	case !shouldReturn:
	case p.isUsable(d, c):
		p.activate(d, c)
	default:
		p.stay(d, fmt.Sprintf("remains on copy %s: copy %s is not yet healthy or not seeded; try again later", d.Active, c.Name))
	}
}

// isUsable reports whether a copy is good enough for an administrator who has not named it.
func (p *hostPlan) isUsable(d tables.Database, c api.Copy) bool {
	return failover.RateCopy(p.v.Tables, d, c, p.now).Grade() != failover.Unusable
}

func (p *hostPlan) changeActivation(d tables.Database, c api.Copy, action, op ops.Op) {
	p.addChange(newItem(ops.Copy, d.Name+"/"+c.Name, action), command.KindDatabase, command.DatabaseChange{
		Op:     op,
		Name:   d.Name,
		Copies: []api.Copy{{Name: c.Name}},
		By:     p.order.By,
		Reason: p.reason,
		Vacate: p.op == ops.Vacate,
	})
}

// activate plans to make c the active copy. The mail that c may lack is then sent again from the Safety Net, which
// keeps delivered mail for a limited time.
func (p *hostPlan) activate(d tables.Database, c api.Copy) {
	missing := failover.MissingSince(p.v.Tables, d, c.Name, 0, p.now)
	if missing.BeyondSafetyNet {
		p.warnf("database %s: copy %s may be missing mail that cannot be resubmitted: %s", d.Name, c.Name, missing.Text)
	}
	switch x := d.ReplicationOf(c.Name).Exceptions; {
	case missing.HasExpiredException:
		p.warnf("database %s: copy %s may be missing mail that cannot be resubmitted: %s", d.Name, c.Name, api.DescribeExceptions(x))
	case x != nil:
		p.warnf("database %s: copy %s: %s", d.Name, c.Name, api.DescribeExceptions(x))
	}

	for _, warning := range listRatingWarnings(p.v, d, c, p.now) {
		p.warnf("database %s: %s", d.Name, warning)
	}

	to := fmt.Sprintf("%s, resubmitting mail delivered since %s", c.Name, missing.At)
	p.add(api.ChangeItem{Kind: ops.Database, Name: d.Name, Action: ops.Activate, From: d.Active, To: to})
	p.warnResends(d, c)
	p.addStep(command.KindActivate, command.Activate{
		Database:   d.Name,
		Copy:       c.Name,
		From:       d.Active,
		Activation: d.Activation,
		By:         p.order.By,
		Reason:     p.reason,
		Vacate:     p.op == ops.Vacate,
		IsHandover: p.op == ops.Handover,
	})
}

// stay tells the administrator why a database is not moved.
func (p *hostPlan) stay(d tables.Database, reason string) {
	p.add(skipItem(api.ChangeItem{Kind: ops.Database, Name: d.Name}, reason))
}
