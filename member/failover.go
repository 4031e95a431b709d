package member

import (
	"context"
	"sync"

	"mailraft/cluster/leader"
	"mailraft/internal/mail"
	"mailraft/resubmit"
)

// runLeaderTasks manages databases and resubmit requests while this member is the
// leader.
func (m *Engine) runLeaderTasks(ctx context.Context, term uint64) {
	t := leader.NewTerm(m.node, m.fsm, m.id.Name, term)
	var tasks sync.WaitGroup
	tasks.Go(func() { m.driver.Run(ctx, t) })
	m.manager.Run(ctx, t)
	tasks.Wait()
}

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
