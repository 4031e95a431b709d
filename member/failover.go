package member

import (
	"context"
	"errors"
	"strings"
	"time"

	"mailraft/cluster/leader"
	"mailraft/cluster/pki"
	"mailraft/deliver"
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

// newWatch returns the watch that probes all copies of all databases, if their
// transport supports that.
func (m *Engine) newWatch(transports map[string]deliver.Transport) *resubmit.Watch {
	return &resubmit.Watch{
		Targets: func() ([]resubmit.Target, time.Duration) {
			return m.targets(transports), m.fsm.Settings().Params.FailoverAfter
		},
		Probe:  func(ctx context.Context, addr string) error { return deliver.Probe(ctx, transports, addr) },
		Test:   m.sendTest,
		Send:   m.sendFindings,
		Logger: m.log.Named("watch"),
	}
}

// targets returns the copies that can be probed.
func (m *Engine) targets(transports map[string]deliver.Transport) (list []resubmit.Target) {
	signs := m.deliverer.Signs()
	v := m.fsm.View()
	defer v.Close()
	for d := range v.Databases() {
		for _, c := range d.Copies {
			scheme, _, _ := strings.Cut(c.Addr, ":")
			if _, ok := transports[scheme].(deliver.Prober); !ok {
				continue
			}
			t := resubmit.Target{Database: d.Name, Copy: c.Name, Addr: c.Addr, Active: c.Name == d.Active, TestMailbox: d.TestMailbox}
			t.NeedsTest = d.TestMailbox != "" && v.HealthOf(d, c.Name).NeedsTest
			for _, sign := range signs[deliver.CopyID{Database: d.Name, Addr: c.Addr}] {
				t.Signs = append(t.Signs, resubmit.Sign(sign))
			}
			list = append(list, t)
		}
	}
	return list
}

// sendTest sends a test message to a copy, and returns the result and the reply.
func (m *Engine) sendTest(ctx context.Context, t resubmit.Target) (resubmit.TestResult, string) {
	a := m.deliverer.SendTest(ctx, deliver.CopyID{Database: t.Database, Addr: t.Addr}, t.TestMailbox)
	switch {
	case a.Reply.Code/100 == 2:
		return resubmit.TestStored, a.Reply.String()
	case a.BlamesServer():
		return resubmit.TestRefused, a.Reply.String()
	}
	return resubmit.TestUnclear, a.Reply.String()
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

// findings are what a member reports to the leader: the health of the database
// copies, and its own back pressure.
type findings struct {
	Copies   []resubmit.Finding `json:"copies"`
	Pressure resubmit.Pressure  `json:"pressure"`
}

// sendFindings reports to the leader, which replies with the databases that must be tested.
func (m *Engine) sendFindings(ctx context.Context, found []resubmit.Finding) error {
	leader, addr := m.node.Leader()
	switch leader {
	case 0:
		return errors.New("there is no leader")
	case m.id.ID:
		m.manager.RecordReport(m.id.ID, found, m.Pressure())
		m.watch.SetSuspects(m.manager.Suspects())
		return nil
	}
	suspects, err := findingsMethod.Call(ctx, m.caller, addr, findings{Copies: found, Pressure: m.Pressure()})
	if err != nil {
		return err
	}
	m.watch.SetSuspects(suspects)
	return nil
}

// handleFindings records the report of another member. Only the leader uses it.
func (m *Engine) handleFindings(_ context.Context, peer pki.Identity, f findings) (suspects []string, err error) {
	if peer.Role != pki.RoleMember {
		return nil, mail.Replyf(550, "5.7.1", "%q is not a member", peer.Name)
	}
	m.manager.RecordReport(peer.Member, f.Copies, f.Pressure)
	return m.manager.Suspects(), nil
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
