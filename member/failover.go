package member

import (
	"context"
	"sync"

	"mailraft/cluster/leader"
	"mailraft/internal/mail"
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
	driver := resubmit.NewDriver(t, e.boundaryPressure, e.log.Named("driver"))
	tasks.Go(func() { driver.Run(ctx) })
	e.activeManager.Run(ctx, t)
	tasks.Wait()
}

// Pressure returns this member's most recent back pressure measurement.
func (e *Engine) Pressure() resubmit.Pressure { return e.pressure.Last() }

// resubmitPressure returns this member's back pressure as it applies to
// resubmission. It's always zero on a witness, which doesn't deliver mail and
// has no new content to store when mail is resubmitted.
func (e *Engine) resubmitPressure() resubmit.Pressure {
	if e.isWitness(e.id.ID) {
		return resubmit.Pressure{}
	}
	return e.Pressure()
}

// countActiveMessages returns the number of messages in the cluster that are
// still waiting to be delivered. It stops counting at limit.
func (e *Engine) countActiveMessages(limit int64) int64 {
	v := e.fsm.View()
	defer v.Close()
	return v.CountActive(limit)
}

// boundaryPressure returns the highest back pressure level in the cluster and
// the reason for it, including the member's name. Other members' levels are
// taken from their latest reports to the active manager.
func (e *Engine) boundaryPressure() (resubmit.Level, string) {
	// The callback supplies the member's name for the reason.
	level, reason := e.activeManager.Pressure(func(id mail.MemberID) string {
		if mb := e.fsm.Settings().Member(id); mb != nil {
			return mb.Name
		}
		return id.String()
	})
	if p := e.resubmitPressure(); p.Level > level {
		return p.Level, e.id.Name + ": " + p.Reason()
	}
	return level, reason
}
