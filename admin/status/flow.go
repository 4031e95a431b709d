package status

import (
	"cmp"
	"math"
	"slices"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// describeFlow shows administrators where mail moves and where it is stuck: how much mail each member accepts
// (In), and how much each destination gets (Out). Each member measures only its own deliveries, so describeFlow
// adds up their reports. waiting has the number of waiting messages by destination.
func describeFlow(v *tables.View, st *api.Status, reports api.Reports, waiting map[mail.QueueKey]int) api.Flow {
	flow := api.Flow{In: []api.Inflow{}, Out: []api.Outflow{}}
	out := map[mail.QueueKey]api.Outflow{}
	for queue, messages := range waiting {
		out[queue] = api.Outflow{Queue: queue, Waiting: messages}
	}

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

	for _, f := range out {
		f.Rate = roundRate(f.Rate)
		f.State, f.Note = judgeOutflow(v, st, f)
		flow.Out = append(flow.Out, f)
	}
	flow.Out = limitOutflows(flow.Out)
	return flow
}

// roundRate rounds to the precision that the members measure with.
func roundRate(perSecond float64) float64 { return math.Round(10*perSecond) / 10 }

func inflowState(m *api.MemberInfo) api.FlowState {
	switch {
	case m.State == api.MemberDown:
		return api.FlowDown
	case m.State != api.MemberUp || m.Refusal != nil:
		return api.FlowStopped
	}
	return api.FlowUp
}

// addOutflows adds b, which one member delivers to a destination, to the sum a of other members. The worse state
// counts. But if only some members cannot deliver, the destination is slow, and not down.
func addOutflows(a, b api.Outflow) api.Outflow {
	sum := a
	sum.Queue = b.Queue
	sum.Rate += b.Rate
	sum.Note = cmp.Or(a.Note, b.Note)
	if a.State != api.FlowDown && (b.State == api.FlowDown || b.State == api.FlowSlow) {
		sum.State = b.State
	}
	if sum.State == api.FlowDown && sum.Rate > 0 {
		sum.State = api.FlowSlow
	}
	return sum
}

// judgeOutflow returns the state of a destination, and the reason or a remark. The first of these that applies counts:
// an administrator has suspended it, there is no leader, it waits for a planned switch, the members report trouble with
// it, or it is a mailbox database whose active copy is dead. Otherwise it is up, or "again" if its queue has delivered
// mail that a resubmit request sends again. The remark then names that request or a recent failover.
func judgeOutflow(v *tables.View, st *api.Status, f api.Outflow) (state api.FlowState, note string) {
	d := st.FindDatabase(f.Queue.Database())
	switch {
	case v.Settings().IsSuspended(f.Queue):
		return api.FlowSuspended, ""
	case st.Member.Leader == 0:
		return api.FlowWaits, ""
	case d != nil && d.Switchover > st.Now():
		return api.FlowWaits, "planned switch"
	case f.State == api.FlowDown || f.State == api.FlowSlow:
		return f.State, f.Note
	}

	state = api.FlowUp
	if f.Queue.Kind() == mail.QueueResubmit {
		state = api.FlowAgain
	}
	if d == nil {
		return state, ""
	}

	if fault := activeCopyError(d); fault != "" && f.Rate == 0 {
		return api.FlowDown, fault
	}

	for _, r := range st.Requests.Items {
		switch {
		case r.Database != d.Name:
		case state == api.FlowAgain:
			return state, "request " + r.ID
		case r.ID == d.Request: // the last failover is so recent that its mail is still being sent again
			return state, "now on copy " + d.Active
		}
	}
	return state, ""
}

// activeCopyError returns why the active copy of a database is dead, or "".
func activeCopyError(d *api.Database) string {
	switch active := d.ActiveCopy(); {
	case active.Name == "":
		return "no copy is active"
	case active.IsDead():
		return active.Health.Error
	}
	return ""
}

// limitOutflows keeps the status small if there are many destinations. It prefers mailbox databases to other
// servers, and then the destinations with the most deliveries. The result is sorted by name.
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
	list = list[:min(len(list), api.FlowQueuesMax)]
	slices.SortFunc(list, func(a, b api.Outflow) int { return cmp.Compare(a.Queue, b.Queue) })
	return list
}
