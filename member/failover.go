package member

import (
	"context"

	"mailraft/cluster/leader"
	"mailraft/internal/mail"
	"mailraft/resubmit"
)

// runLeaderTasks manages databases and resubmit requests while this member is the
// leader.
func (m *Engine) runLeaderTasks(ctx context.Context, term uint64) {
	t := leader.NewTerm(m.node, m.fsm, m.id.Name, term)
	done := make(chan struct{})
	go func() { m.driver.Run(ctx, t); close(done) }()
	m.manager.Run(ctx, t)
	<-done
}

// CopyHealth returns what this member itself has found about the copies of the
// databases. Copies that were not probed yet are missing. Whether the boundary treats
// a copy as healthy is decided by a majority, and recorded in the state.
func (m *Engine) CopyHealth() []resubmit.Finding {
	if m.watch == nil {
		return nil
	}
	return m.watch.Findings()
}

// Stuck returns the databases whose active copy is dead and that cannot be activated
// elsewhere. Only the leader knows them; other members return none.
func (m *Engine) Stuck() []resubmit.Stuck { return m.manager.Stuck() }

// Pressure returns the back pressure on this member.
func (m *Engine) Pressure() resubmit.Pressure { return m.pressure.Last() }

// activeMessages counts the active messages of the boundary, up to the given number.
func (m *Engine) activeMessages(most int64) int64 {
	v := m.fsm.View()
	defer v.Close()
	return v.CountActive(most)
}

// boundaryPressure returns the highest level of back pressure of all members, and the
// reason. For other members it uses the level that they reported last.
func (m *Engine) boundaryPressure() (resubmit.Level, string) {
	level, why := m.manager.Pressure(func(id mail.MemberID) string {
		if mb := m.fsm.Settings().Member(id); mb != nil {
			return mb.Name
		}
		return id.String()
	})
	if p := m.Pressure(); p.Level > level {
		return p.Level, m.id.Name + ": " + p.Reason()
	}
	return level, why
}
