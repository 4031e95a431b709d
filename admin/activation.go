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
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// activateCopy carries out a failover by hand: it activates another copy of a database. The new copy may lack recent
// mail, so an activation also creates a resubmit request, which sends that mail again from the Safety Net.
func (s *Server) activateCopy(r *http.Request, order api.ActivateOrder) (api.Activation, error) {
	v, as, err := s.openCurrentView(r.Context())
	if err != nil {
		return api.Activation{}, err
	}
	reply, activate, err := planActivation(r, v, as, &order)
	v.Close()
	if err != nil || order.DryRun {
		return reply, err
	}
	if err := s.prepareSwitchover(r.Context(), activate, order.Force); err != nil {
		return reply, err
	}
	err = s.commitActivation(r.Context(), &reply, activate)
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
func planActivation(r *http.Request, v *tables.View, as api.AsOf,
	order *api.ActivateOrder) (reply api.Activation, activate command.Activate, err error) {
	d, err := findDatabase(r, v)
	if err != nil {
		return reply, activate, err
	}
	activate = command.Activate{
		Database:    d.Name,
		Copy:        order.Copy,
		DataThrough: order.DataThrough.Of(as.Time),
		Reason:      order.Reason,
		By:          order.By,
		From:        cmp.Or(order.From, d.Active),
		Activation:  cmp.Or(order.FromActivation, d.Activation),
	}
	if refusal := failover.CheckActivation(d, activate, as.Time); refusal != nil {
		problem := problemFromReply(refusal)
		if refusal.Temporary() { // another copy was activated meanwhile, so repeating the request would not help
			problem.Status = http.StatusConflict
		}
		return reply, activate, problem
	}
	start := failover.MissingSince(v.Tables, d, order.Copy, activate.DataThrough, as.Time)
	reply = api.Activation{
		AsOf:           as,
		DryRun:         order.DryRun,
		Database:       d.Name,
		From:           d.Active,
		FromActivation: d.Activation,
		Copy:           order.Copy,
		Activation:     d.Activation + 1,
		DataThrough:    start.Through,
		Start:          start.At,
		StartReason:    start.Text,
		End:            as.Time + 1,
	}
	if !isKnownHealthy(v, d, order.Copy) {
		reply.Warnings = append(reply.Warnings, "copy "+order.Copy+" is not known to be healthy; mail for "+d.Name+" waits until it is")
	}
	if d.ReplicationOf(order.Copy).Unfilled {
		reply.Warnings = append(reply.Warnings, "copy "+order.Copy+" is not filled yet, so users may not see their older mail there")
	}
	// The administrator may claim that the copy is more complete than the reports of its replication say.
	known := failover.MissingSince(v.Tables, d, order.Copy, 0, as.Time).Through // 0: ignore the claim
	claimsMore := known != 0 && known < activate.DataThrough
	if order.Copy != d.Active && claimsMore {
		reply.Warnings = append(reply.Warnings, fmt.Sprintf("copy %s is only known to be complete up to %s; "+
			"unless it was filled from the active copy since then, activate it with this time", order.Copy, known))
	}
	if !order.DryRun {
		return reply, activate, nil
	}
	isOver, cancel := limitPlanning(r.Context())
	defer cancel()
	p, refused := safetynet.PlanActivation(v.Tables, d, start.At, as.Time, isOver)
	if refused != nil {
		return reply, activate, problemFromReply(refused)
	}
	reply.Plan = view.Plan(v, p, as)
	if reply.Plan.Start < reply.Start {
		reply.Start = reply.Plan.Start
		reply.StartReason += ", including mail that an earlier activation has not sent yet"
	}
	return reply, activate, nil
}

// isKnownHealthy reports whether the members have checked a copy, and have found it healthy.
func isKnownHealthy(v *tables.View, d tables.Database, copy string) bool {
	described := view.Database(v, d)
	return described.FindCopy(copy).IsHealthy()
}

// commitActivation activates the copy, and adds the results to the reply.
func (s *Server) commitActivation(ctx context.Context, reply *api.Activation, activate command.Activate) error {
	done, err := s.propose(ctx, command.KindActivate, activate)
	if err != nil {
		return err
	}
	reply.Index = done.Index
	v, _ := s.openView()
	defer v.Close()
	for row := range v.BoundaryEvents(done.Index - 1) {
		event := row.Events[0] // an activation is the first event of its entry
		if request, ok := v.Request(uint64(event.Count)); ok && row.Index == done.Index {
			reply.Request = request.Name()
			reply.Start, reply.End = request.Start, request.End
			reply.StartReason = event.Detail
		}
	}
	s.logChanges(api.Order{By: activate.By, Reason: activate.Reason}, reply.Index, api.ChangeItem{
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
func (s *Server) pollActiveCopy(r *http.Request) (active api.ActiveCopy, err error) {
	q := r.URL.Query()
	after, wait, err := parsePoll(q.Get("after"), q.Get("wait"))
	if err != nil {
		return active, err
	}
	waiting, stopWaiting := context.WithTimeout(r.Context(), wait)
	defer stopWaiting()
	defer context.AfterFunc(s.running, stopWaiting)()
	for {
		isLast := waiting.Err() != nil
		changed := s.State.Changed() // before the state is read, so that no change is missed
		active, err := s.readActiveCopy(r)
		if err != nil || active.Activation > after || isLast {
			return active, err
		}
		select {
		case <-changed:
		case <-waiting.Done():
		}
		select {
		case <-time.After(pollInterval):
		case <-waiting.Done():
		}
	}
}

func parsePoll(after, wait string) (number uint64, d time.Duration, err error) {
	if after != "" {
		if number, err = strconv.ParseUint(after, 10, 64); err != nil {
			return 0, 0, api.BadRequestf("after: %q is not an activation number", after)
		}
	}
	if wait != "" {
		d, err = mail.ParseDuration(wait)
	}
	if err != nil || d > pollTimeMax {
		return 0, 0, api.BadRequestf("wait: %q is not a time of at most %s", wait, mail.FormatDuration(pollTimeMax))
	}
	return number, d, nil
}

func (s *Server) readActiveCopy(r *http.Request) (a api.ActiveCopy, err error) {
	v, as := s.openView()
	defer v.Close()
	d, err := findDatabase(r, v)
	if err != nil {
		return a, err
	}
	a = api.ActiveCopy{AsOf: as, Database: d.Name, Activation: d.Activation, Copy: d.Active, Since: d.Since}
	if c := d.ActiveCopy(); c != nil {
		a.Address, a.Site = c.Addr, c.Site
	}
	return a, nil
}
