package member

import (
	"context"
	"time"

	"mailraft/admin"
	"mailraft/admin/api"
	"mailraft/internal/await"
	"mailraft/internal/mail"
	"mailraft/member/alert"
)

// openAlerts creates the alerter, which notifies administrators of problems
// that appear in the cluster status reported by s.
func (m *Member) openAlerts(s *admin.Server) {
	log := m.log.Named("alert")
	mailer := &alert.Mailer{
		Hostname:   m.cfg.Hostname,
		State:      m.fsm,
		Transports: m.transports,
		SigningKey: m.cfg.SigningKey,
		IsReverted: m.greeter.HasUnreportedRevert,
		Logger:     log,
	}

	m.alerter = alert.New(alert.Config{
		Self:     m.id.ID,
		Hostname: m.cfg.Hostname,
		Command:  m.cfg.AlertCommand,
		File:     m.cfg.Path("alert.json"),
		Address:  func() string { return m.fsm.Settings().Params.AlertAddress },
		Leader: func() mail.MemberID {
			leader, _ := m.node.Leader()
			return leader
		},
		Status:     s.Status,
		Failovers:  s.Failovers,
		Outages:    s.Outages,
		LastAlerts: m.lastAlerts,
		Send:       mailer.Send,
		Forward:    m.forwardAlert,
		Logger:     log,
	})
}

// observeInterval is how often observeStatus evaluates the status. It
// determines how accurately we can report when a problem started.
const observeInterval = 10 * time.Second

// observeStatus periodically evaluates the cluster status, purely for the side
// effect. The status shows how long each problem has lasted, counting from the
// first evaluation that saw it. Without this loop, the clock might not start
// until someone asked for the status.
func (m *Member) observeStatus() {
	for await.Sleep(m.ctx, observeInterval) {
		m.alerter.Status(m.ctx)
	}
}

// lastAlerts returns the most recent alert known to each reachable member.
func (m *Member) lastAlerts(ctx context.Context) (list []api.Alert) {
	for _, r := range m.collectReports(ctx) {
		list = append(list, r.Alert)
	}
	return list
}

// forwardAlert asks one member after another to send msg, and reports whether
// any succeeded.
func (m *Member) forwardAlert(ctx context.Context, msg *api.AlertMessage) bool {
	for id, addr := range m.connectedPeers() {
		ctx, cancel := context.WithTimeout(ctx, 2*alert.SendTimeout)
		isSent, err := alertMethod.Call(ctx, m.caller, addr, *msg)
		cancel()
		if err != nil {
			m.log.Debug("cannot forward alert", "member", id, "error", err)
		} else if isSent {
			return true
		}
	}
	return false
}
