package status

import (
	"cmp"
	"math"
	"slices"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file builds the flow summary, which shows where mail is moving and where
// it's stuck. There's one inflow per member, for the mail it accepts, and one
// outflow per destination queue. A destination is either a mailbox database or
// another mail server.

// describeFlow returns the flow summary for the whole cluster. waiting holds
// the number of queued messages for each destination.
func describeFlow(v *tables.View, st *api.Status, reports api.Reports, waiting map[mail.QueueKey]int) api.Flow {
	flow := api.Flow{In: []api.Inflow{}, Out: []api.Outflow{}}
	out := map[mail.QueueKey]api.Outflow{}
	for queue, messages := range waiting {
		out[queue] = api.Outflow{Queue: queue, Waiting: messages}
	}

	// Each member measures only its own traffic, so combine their reports.
	for i := range st.Members {
		m := &st.Members[i]
		if m.State == api.MemberRetired || m.Witness {
			continue
		}
		report := reports.ByMember[m.ID]
		flow.In = append(flow.In, api.Inflow{Member: m.Name, Rate: roundRate(report.AcceptRate), State: inflowState(m)})
		for _, r := range report.Out {
			if r.Rate > 0 || waiting[r.Queue] > 0 {
				out[r.Queue] = addOutflows(out[r.Queue], r)
			}
		}
	}

	// If the cluster is idle, show where mail would go.
	if len(out) == 0 {
		for _, d := range st.Databases {
			queue := mail.QueueDatabase.Key(d.Name)
			out[queue] = api.Outflow{Queue: queue}
		}
	}

	for _, f := range out {
		f.Rate = roundRate(f.Rate)
		f.State, f.Note = evaluateOutflow(v, st, f)
		flow.Out = append(flow.Out, f)
	}
	flow.Out = limitOutflows(flow.Out)
	return flow
}

// roundRate rounds to one decimal place, the precision of the members' measurements.
func roundRate(perSecond float64) float64 { return math.Round(10*perSecond) / 10 }

// inflowState returns whether m is accepting mail. FlowStopped means that it
// isn't down, but is out of service or failing a readiness check (Refusal).
func inflowState(m *api.MemberInfo) api.FlowState {
	switch {
	case m.State == api.MemberDown:
		return api.FlowDown
	case m.State != api.MemberUp || m.Refusal != nil:
		return api.FlowStopped
	}
	return api.FlowUp
}

// addOutflows merges one member's outflow into the running total for that destination.
func addOutflows(sum, member api.Outflow) api.Outflow {
	sum.Queue = member.Queue
	sum.Rate += member.Rate
	sum.Note = cmp.Or(sum.Note, member.Note)

	// Keep the worse of the two states.
	isDownOrSlow := member.State == api.FlowDown || member.State == api.FlowSlow
	if isDownOrSlow && sum.State != api.FlowDown {
		sum.State = member.State
	}

	// A destination that is still receiving mail from some members is only slow.
	if sum.State == api.FlowDown && sum.Rate > 0 {
		sum.State = api.FlowSlow
	}
	return sum
}

// evaluateOutflow returns a destination's state and an optional explanatory
// note. f is the sum of the members' reports, so f.State is set only if a
// member found the destination to be down or slow.
func evaluateOutflow(v *tables.View, st *api.Status, f api.Outflow) (state api.FlowState, note string) {
	d := st.LookupDatabase(f.Queue.Database()) // nil if the destination isn't a mailbox database

	// Check for anything that is holding up delivery.
	switch {
	case v.Settings().IsSuspended(f.Queue):
		return api.FlowSuspended, ""
	case st.Member.Leader == 0: // there's no leader, and members don't deliver without one
		return api.FlowWaiting, ""
	// Delivery is paused during a planned activation, until the Switchover
	// deadline at the latest.
	case d != nil && d.Switchover > st.Now():
		return api.FlowWaiting, "switchover"
	case d != nil && d.PausedUntil != 0:
		return api.FlowWaiting, "reverted server"
	case f.State == api.FlowDown || f.State == api.FlowSlow: // reported by the members
		return f.State, f.Note
	case d == nil && f.Rate == 0 && f.Waiting > 0:
		if stalls := v.Stalls(v.HopRecord(directory.HopOf(f.Queue).Key())); len(stalls) > 0 {
			return api.FlowSlow, stalls[0].Reply.String()
		}
	case d != nil && f.Rate == 0:
		if fault := activeCopyError(d); fault != "" {
			return api.FlowDown, fault
		}
	}

	// Mail is flowing. Resubmitted mail has its own queue, and its own state.
	state = api.FlowUp
	if f.Queue.Kind() == mail.QueueResubmit {
		state = api.FlowResubmitting
	}
	if d == nil {
		return state, ""
	}

	// If the database has an open resubmit request, the note for its resubmit
	// queue names the request. The note for its regular queue names the new
	// active copy, provided that the request came from the latest activation.
	for _, r := range st.Requests.Items {
		switch {
		case r.Database != d.Name:
			continue
		case state == api.FlowResubmitting:
			return state, "request " + r.ID
		case r.ID == d.Request:
			return state, "now on copy " + d.Active
		}
	}
	return state, ""
}

// activeCopyError returns the reason that d has no working active copy, or ""
// if the active copy isn't dead.
func activeCopyError(d *api.Database) string {
	switch active := d.ActiveCopy(); {
	case active.Name == "":
		return "no copy is active"
	case active.IsDead():
		return active.Health.Error
	}
	return ""
}

// limitOutflows trims list to api.MaxFlowQueues entries to keep the status
// small, and sorts the result by queue name. It prefers mailbox databases to
// other servers, then higher delivery rates to lower ones.
func limitOutflows(list []api.Outflow) []api.Outflow {
	rank := func(f api.Outflow) int {
		if f.Queue.Kind() == mail.QueueRelay {
			return 1
		}
		return 0
	}

	slices.SortFunc(list, func(a, b api.Outflow) int {
		return cmp.Or(rank(a)-rank(b), cmp.Compare(b.Rate, a.Rate), cmp.Compare(a.Queue, b.Queue))
	})
	list = list[:min(len(list), api.MaxFlowQueues)]
	slices.SortFunc(list, func(a, b api.Outflow) int { return cmp.Compare(a.Queue, b.Queue) })
	return list
}
