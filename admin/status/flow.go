package status

import (
	"cmp"
	"math"
	"slices"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// The flow shows administrators where mail moves and where it is stuck. It has an inflow for each member, with the mail that the
// member accepts, and an outflow for each destination. A destination is a mailbox database or another mail server, and has a
// queue of its own.

// describeFlow returns the flow of the whole boundary. waiting has the number of waiting messages by destination.
func describeFlow(v *tables.View, st *api.Status, reports api.Reports, waiting map[mail.QueueKey]int) api.Flow {
	flow := api.Flow{In: []api.Inflow{}, Out: []api.Outflow{}}
	out := map[mail.QueueKey]api.Outflow{}
	for queue, messages := range waiting {
		out[queue] = api.Outflow{Queue: queue, Waiting: messages}
	}

	// Each member measures only its own deliveries, so add up the reports.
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

	// An idle boundary shows where its mail would go.
	if len(out) == 0 {
		for _, d := range st.Databases {
			queue := mail.QueueDatabase.Key(d.Name)
			out[queue] = api.Outflow{Queue: queue}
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

// addOutflows adds the deliveries of one member to the sum of the other members, for the same destination.
func addOutflows(sum, member api.Outflow) api.Outflow {
	sum.Queue = member.Queue
	sum.Rate += member.Rate
	sum.Note = cmp.Or(sum.Note, member.Note)

	// The worse state counts.
	memberHasTrouble := member.State == api.FlowDown || member.State == api.FlowSlow
	if memberHasTrouble && sum.State != api.FlowDown {
		sum.State = member.State
	}

	// But a destination that still gets mail from some members is only slow.
	if sum.State == api.FlowDown && sum.Rate > 0 {
		sum.State = api.FlowSlow
	}
	return sum
}

// judgeOutflow returns the state of a destination, and a note with the reason or a remark. The note may be empty. f has the sum of
// the members' reports, whose State is set only if a member has found the destination down or slow.
func judgeOutflow(v *tables.View, st *api.Status, f api.Outflow) (state api.FlowState, note string) {
	d := st.FindDatabase(f.Queue.Database()) // nil if the destination is no mailbox database

	// First look for a reason why the mail does not flow.
	switch {
	case v.Settings().IsSuspended(f.Queue):
		return api.FlowSuspended, ""
	case st.Member.Leader == 0: // members deliver only while there is a leader
		return api.FlowWaits, ""
	case d != nil && d.Switchover > st.Now(): // the database is being moved to another server
		return api.FlowWaits, "switchover"
	case f.State == api.FlowDown || f.State == api.FlowSlow: // as the members have reported
		return f.State, f.Note
	case d != nil && f.Rate == 0:
		if fault := activeCopyError(d); fault != "" {
			return api.FlowDown, fault
		}
	}

	// The mail flows. A resubmit request sends delivered mail again, for example after a failover, and has a separate queue.
	state = api.FlowUp
	if f.Queue.Kind() == mail.QueueResubmit {
		state = api.FlowAgain
	}
	if d == nil {
		return state, ""
	}

	// While a resubmit request for the database is open, the note names the request or the failover that has caused it.
	for _, r := range st.Requests.Items {
		switch {
		case r.Database != d.Name:
			continue
		case state == api.FlowAgain:
			return state, "request " + r.ID
		case r.ID == d.Request: // the request of the last failover
			return state, "now on copy " + d.Active
		}
	}
	return state, ""
}

// activeCopyError returns why the active copy of a database, the server that gets its mail, is dead. It returns "" if it is not.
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
