package member

import (
	"mailraft/cluster/link"
	"mailraft/cluster/port"
	"mailraft/member/frontends"
	"mailraft/smtpd"
	"mailraft/smtpd/milter"
)

// serveFrontends answers the requests of front ends, and accepts the SMTP sessions that they hand over.
// A front end is a server without a queue that faces the clients, and passes their mail to a member.
func (m *Member) serveFrontends() {
	m.work.Go(func() {
		m.logServeError("front ends", link.Serve(m.ctx, m.port.Listener(port.Front), m.frontends.Handler()))
	})
	m.work.Go(func() {
		m.logServeError("handed over SMTP", m.smtp.ServeHandedOver(m.port.Listener(port.SMTP), m.filtersFor))
	})
}

func (m *Member) filtersFor(r smtpd.Role) []*milter.Filter {
	return m.cfg.SMTP.FiltersFor(r, m.milters)
}

// openFrontends prepares the answers to front ends.
func (m *Member) openFrontends() error {
	m.frontends = &frontends.Server{
		Name:         m.id.Name,
		Site:         m.cfg.Site,
		Version:      Version,
		State:        m.fsm,
		Queue:        m.queue,
		Authority:    m.authority,
		Tracker:      m.tracker,
		Transactions: func() int { return m.smtp.Counts().Transactions },
	}
	return nil
}
