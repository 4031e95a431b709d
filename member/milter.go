package member

import (
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

// openMilters creates the milters, and starts to probe them.
func (m *Member) openMilters() (err error) {
	m.milters, err = m.cfg.SMTP.Filters(m.log)
	for _, f := range m.milters {
		m.work.Go(func() { f.KeepProbing(m.ctx) })
	}
	return err
}

// milterViews returns the state of the milters for the admin API.
func (m *Member) milterViews() (views []api.Milter) {
	for _, f := range m.milters {
		s := f.State()
		v := api.Milter{Name: s.Name, Address: s.Address, WhenAway: s.WhenAway.String(), Away: s.Away, Error: s.Error, Connections: s.Open, Verdicts: s.Verdicts}
		if s.Away {
			v.AwayFor = mail.Duration(time.Since(s.Since).Milliseconds())
		}
		views = append(views, v)
	}
	return views
}
