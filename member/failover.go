package member

import (
	"context"
	"sync"

	"mailraft/cluster/leader"
	"mailraft/internal/mail"
	"mailraft/resubmit"
)

// This file connects package resubmit to the engine. When a mailbox server fails, the leader activates
// another copy of its database, and has recent mail delivered again (resubmitted). Resubmission adds load,
// so it pauses while any member is short of disk space or memory, or the queue is long (back pressure).

// runLeaderTasks manages databases and resubmit requests while this member is the
// leader.
func (e *Engine) runLeaderTasks(ctx context.Context, term uint64) {
	t := leader.NewTerm(e.node, e.fsm, e.id.Name, term)
	t.Detector = e.detector

	var tasks sync.WaitGroup
	driver := resubmit.NewDriver(t, e.boundaryPressure, e.log.Named("driver"))
	tasks.Go(func() { driver.Run(ctx) })
	e.manager.Run(ctx, t)
	tasks.Wait()
}

// Pressure returns the back pressure on this member.
func (e *Engine) Pressure() resubmit.Pressure { return e.pressure.Last() }

// deliveryPressure returns the back pressure for which resubmission pauses. A witness has none, because it does not
// deliver, and resubmission stores no content.
func (e *Engine) deliveryPressure() resubmit.Pressure {
	if e.isWitness(e.id.ID) {
		return resubmit.Pressure{}
	}
	return e.Pressure()
}

// activeMessages counts the active messages of the boundary, up to the given number.
func (e *Engine) activeMessages(most int64) int64 {
	v := e.fsm.View()
	defer v.Close()
	return v.CountActive(most)
}

// boundaryPressure returns the highest level of back pressure of all members, and the
// reason. For other members it uses the level that they reported last.
func (e *Engine) boundaryPressure() (resubmit.Level, string) {
	level, why := e.manager.Pressure(func(id mail.MemberID) string {
		if mb := e.fsm.Settings().Member(id); mb != nil {
			return mb.Name
		}
		return id.String()
	})
	if p := e.deliveryPressure(); p.Level > level {
		return p.Level, e.id.Name + ": " + p.Reason()
	}
	return level, why
}
