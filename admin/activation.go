package admin

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/command"
	"mailraft/fsm/failover"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// activateCopy carries out a failover by hand: it activates another copy of a database. The new copy may lack recent
// mail, so an activation also creates a resubmit request, which sends that mail again from the Safety Net.
func activateCopy(c *call, order api.ActivateOrder) (api.Activation, error) {
	if err := c.openCurrentView(); err != nil {
		return api.Activation{}, err
	}
	reply, activate, err := planActivation(c, order)
	if err != nil || order.DryRun {
		return reply, err
	}
	if reply.IsDesignation {
		item := api.ChangeItem{Kind: ops.Database, Name: reply.Database, Action: ops.Set, To: "designated copy " + reply.Copy}
		done, err := c.propose(command.KindActivate, activate, item)
		reply.Index = done.Index
		return reply, err
	}

	if err := c.prepareSwitchover(activate, urgency{isForced: order.Force}); err != nil {
		return reply, err
	}
	err = c.commitActivation(&reply, activate)
	return reply, err
}

// planActivation returns the reply for an activation, and the command for it. The plan of the
// resubmit request is included only for a dry run.
//
// Two times matter. DataThrough is the time up to which the new copy has all mail. It comes from the
// administrator, or else from the reports of the replication. Start is the time from which mail is sent again.
//
// The command names the copy that is active now, and the number of its activation, which rises with each
// failover. So the command is refused if another failover comes first.
func planActivation(c *call, order api.ActivateOrder) (reply api.Activation, activate command.Activate, err error) {
	d, err := c.findDatabase()
	if err != nil {
		return reply, activate, err
	}

	activate = command.Activate{
		Database:    d.Name,
		Copy:        order.Copy,
		DataThrough: order.DataThrough.Of(c.now),
		Reason:      order.Reason,
		By:          order.By,
		From:        cmp.Or(order.From, d.Active),
		Activation:  cmp.Or(order.FromActivation, d.Activation),
	}
	if refusal := failover.CheckActivation(d, activate, c.now); refusal != nil {
		problem := problemFromReply(refusal)
		if refusal.Temporary() { // another copy was activated meanwhile, so repeating the request would not help
			problem.Status = http.StatusConflict
		}
		return reply, activate, problem
	}

	reply = api.Activation{
		AsOf:           c.asOf,
		DryRun:         order.DryRun,
		Database:       d.Name,
		From:           d.Active,
		FromActivation: d.Activation,
		Copy:           order.Copy,
		Activation:     d.Activation,
		IsDesignation:  failover.IsDesignation(d, activate),
	}
	if reply.IsDesignation {
		return reply, activate, nil
	}

	start := failover.MissingSince(c.v.Tables, d, order.Copy, activate.DataThrough, c.now)
	reply.Activation++
	reply.DataThrough, reply.Start, reply.StartReason, reply.End = start.Through, start.Earliest, start.Text, c.now+1

	reply.Warnings = listRatingWarnings(c.v, d, *d.Copy(order.Copy), c.now)
	if x := d.ReplicationOf(order.Copy).Exceptions; x != nil {
		reply.Warnings = append(reply.Warnings, "copy "+order.Copy+": "+api.DescribeExceptions(x))
	}

	// The administrator may claim that the copy is more complete than the reports of its replication say.
	known := failover.MissingSince(c.v.Tables, d, order.Copy, 0, c.now).Through // 0: ignore the claim
	claimsMore := known != 0 && known < activate.DataThrough
	if order.Copy != d.Active && claimsMore {
		reply.Warnings = append(reply.Warnings, fmt.Sprintf("copy %s is only known to be in sync as of %s; "+
			"activate it with that time unless it has since been synced from the active copy", order.Copy, known))
	}

	if !order.DryRun {
		return reply, activate, nil
	}

	isOver, cancel := limitPlanning(c.ctx)
	defer cancel()
	request := safetynet.RequestOfActivation(c.v.Tables, d, start.Earliest, start.Spared, c.now)
	p, refused := safetynet.PlanActivation(c.v.Tables, request, c.now, isOver)
	if refused != nil {
		return reply, activate, problemFromReply(refused)
	}

	reply.Plan = view.Plan(c.v, p, c.asOf)
	if reply.Plan.Start < reply.Start {
		reply.Start = reply.Plan.Start
		reply.StartReason += ", including mail still pending from an earlier activation"
	}
	return reply, activate, nil
}

// listRatingWarnings returns a sentence about each fault that users would meet on a copy.
func listRatingWarnings(v *tables.View, d tables.Database, c api.Copy, now mail.Time) (warnings []string) {
	for _, f := range failover.RateCopy(v.Tables, d, c, now) {
		if f.Grade != failover.Ready {
			warnings = append(warnings, f.Describe(failover.NameServer(c.Name)))
		}
	}
	return warnings
}

// isKnownHealthy reports whether the members have checked a copy, and have found it healthy.
func isKnownHealthy(v *tables.View, d tables.Database, copy string) bool {
	described := view.Database(v, d)
	return described.FindCopy(copy).IsHealthy()
}

// commitActivation activates the copy, and adds the results to the reply.
func (c *call) commitActivation(reply *api.Activation, activate command.Activate) error {
	done, err := c.propose(command.KindActivate, activate)
	if err != nil {
		return err
	}
	reply.Index = done.Index

	c.openView()
	for row := range c.v.BoundaryEvents(done.Index - 1) {
		event := row.Events[0] // an activation is the first event of its entry
		if request, ok := c.v.Request(uint64(event.Count)); ok && row.Index == done.Index {
			reply.Request = request.Name()
			reply.Start, reply.End = request.Start, request.End
			reply.StartReason = event.Detail
		}
	}

	c.logChanges(reply.Index, api.ChangeItem{
		Kind:   ops.Database,
		Name:   reply.Database,
		Action: ops.Activate,
		From:   fmt.Sprintf("copy %s, activation %d", reply.From, reply.FromActivation),
		To:     fmt.Sprintf("copy %s, activation %d, request %s", reply.Copy, reply.Activation, reply.Request),
	})
	return nil
}

// planTime limits the time for planning a resubmit request.
const planTime = 20 * time.Second

// limitPlanning returns a function that reports when the time for planning is over.
func limitPlanning(ctx context.Context) (isOver func() bool, cancel func()) {
	ctx, cancel = context.WithTimeout(ctx, planTime)
	return func() bool { return ctx.Err() != nil }, cancel
}

const (
	pollTimeMax  = 5 * time.Minute
	pollInterval = 100 * time.Millisecond // the state may change thousands of times a second
)

// pollActiveCopy lets programs that read mailboxes follow a failover without delay. It replies at once if the
// activation number is higher than the parameter "after". Otherwise it waits for the next activation, for at
// most the time in the parameter "wait".
func pollActiveCopy(c *call) (active api.ActiveCopy, err error) {
	after, err := strconv.ParseUint(cmp.Or(c.query.Get("after"), "0"), 10, 64)
	if err != nil {
		return active, api.BadRequestf("after: %q is not an activation number", c.query.Get("after"))
	}
	wait, err := mail.ParseDuration(cmp.Or(c.query.Get("wait"), "0"))
	if err != nil || wait > pollTimeMax {
		return active, api.BadRequestf("wait: %q is not a duration of at most %s", c.query.Get("wait"), mail.FormatDuration(pollTimeMax))
	}

	waiting, stopWaiting := context.WithTimeout(c.ctx, wait)
	defer stopWaiting()
	defer context.AfterFunc(c.running, stopWaiting)()
	for {
		isLast := waiting.Err() != nil
		changed := c.State.Changed() // before the state is read, so that no change is missed
		active, err := c.readActiveCopy()
		if err != nil || active.Activation > after || isLast {
			return active, err
		}

		select {
		case <-changed:
		case <-waiting.Done():
		}
		await.Sleep(waiting, pollInterval)
	}
}

func (c *call) readActiveCopy() (a api.ActiveCopy, err error) {
	c.openView()
	defer c.closeView()
	d, err := c.findDatabase()
	if err != nil {
		return a, err
	}
	a = api.ActiveCopy{AsOf: c.asOf, Database: d.Name, Activation: d.Activation, Copy: d.Active, Since: d.Since}
	if active := d.ActiveCopy(); active != nil {
		a.Address, a.Site = active.Addr, active.Site
	}
	return a, nil
}
