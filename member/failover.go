package member

import (
	"context"
	"slices"
	"sync"

	"mailraft/cluster/leader"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/pressure"
	"mailraft/resubmit"
)

// This file connects the engine to packages activemanager and resubmit. When a
// mailbox server fails, the leader activates another copy of its database and
// resubmits recent mail. Resubmission adds load, so it pauses under back
// pressure.

// runLeaderTasks runs for one Raft term as leader, until ctx is done.
func (e *Engine) runLeaderTasks(ctx context.Context, term uint64) {
	t := leader.NewTerm(e.node, e.fsm, e.id.Name, term)
	t.Detector = e.hostDetector

	var tasks sync.WaitGroup
	driver := resubmit.NewDriver(t, e.memberPressures, e.log.Named("driver"))
	tasks.Go(func() { driver.Run(ctx) })
	e.activeManager.Run(ctx, t)
	tasks.Wait()
}

// Pressure returns this member's most recent back pressure measurement.
func (e *Engine) Pressure() pressure.Pressure { return e.pressure.Last() }

// resubmitPressure returns this member's back pressure as it applies to
// resubmission. A witness's level is always Normal, since it doesn't deliver
// mail and has no new content to store when mail is resubmitted. It does store
// the log and state, so its readings still show whether it's about to run out.
func (e *Engine) resubmitPressure() pressure.Pressure {
	p := e.Pressure()
	if e.isWitness(e.id.ID) {
		p.Level = pressure.Normal
	}
	return p
}

// countActiveMessages returns the number of messages in the cluster that are
// still waiting to be delivered. It stops counting at limit.
func (e *Engine) countActiveMessages(limit int64) int64 {
	v := e.fsm.View()
	defer v.Close()
	return v.CountActiveMail(limit)
}

// memberPressures returns the members' latest reports of their back pressure to
// the active manager. Ours is also added directly, since a new leader may not
// have reported to itself yet.
func (e *Engine) memberPressures() []pressure.Member {
	members := append(e.activeManager.Pressures(), pressure.Member{ID: e.id.ID, Pressure: e.resubmitPressure()})
	return describeMembers(e.fsm.Settings(), members, e.node.Unresponsive())
}

// describeMembers fills in the Name and IsNeeded fields of members. A server
// that has just died is unresponsive, but stays up until well after its failover.
func describeMembers(s *tables.Settings, members []pressure.Member, unresponsive []mail.MemberID) []pressure.Member {
	safeVoters := 0
	for _, m := range s.Members {
		isExhausted := slices.ContainsFunc(members, func(p pressure.Member) bool { return p.ID == m.ID && p.IsExhausted() })
		if m.Up && s.IsVoter(m.ID) && !isExhausted && !slices.Contains(unresponsive, m.ID) {
			safeVoters++
		}
	}

	for i, p := range members {
		members[i].Name = p.ID.String()
		if m := s.Member(p.ID); m != nil {
			members[i].Name = m.Name
		}
		members[i].IsNeeded = s.IsVoter(p.ID) && safeVoters <= len(s.Boundary.Voters)/2
	}
	return members
}
