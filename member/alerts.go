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

// openAlerts prepares the alerts that tell administrators about problems of the boundary. The alerter
// finds the problems in the status that s reports.
func (m *Member) openAlerts(s *admin.Server) {
	log := m.log.Named("alert")
	mailer := &alert.Mailer{
		Hostname:   m.cfg.Hostname,
		State:      m.fsm,
		Transports: m.transports,
		SigningKey: m.cfg.SigningKey,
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
		Logger:     log,
	})
}

// observeInterval is the precision with which the status says since when something is wrong.
const observeInterval = 10 * time.Second

// observeStatus evaluates the status regularly and discards the result. The status shows since when each of
// its answers holds, but it notices a change only when it is evaluated.
func (m *Member) observeStatus() {
	for await.Sleep(m.ctx, observeInterval) {
		m.alerter.Status(m.ctx)
	}
}

// lastAlerts returns the last alerts that the members know.
func (m *Member) lastAlerts(ctx context.Context) (list []api.Alert) {
	for _, r := range m.collectReports(ctx) {
		list = append(list, r.Alert)
	}
	return list
}
