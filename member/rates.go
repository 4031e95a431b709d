package member

import (
	"context"

	"mailraft/admin/api"
	"mailraft/cluster"
	"mailraft/internal/mail"
	"mailraft/member/rates"
	"mailraft/resubmit"
)

// startRates starts to record how much mail this member handles in each minute, for the charts of the console.
func (m *Member) startRates() {
	recorder := rates.NewRecorder(rates.Config{
		Now:     m.ratesTime,
		Totals:  m.countMail,
		Queue:   m.queueLength,
		Propose: m.ProposeAndApply,
		Logger:  m.log.Named("rates"),
	})
	ctx, cancel := context.WithCancel(m.ctx)
	stopped := make(chan struct{})
	m.work.Go(func() {
		defer close(stopped)
		recorder.Run(ctx)
	})
	m.stopRates = func() {
		cancel()
		<-stopped
		recorder.Flush(m.ctx)
	}
}

// sumRates returns the mail of the boundary in the last minutes.
func (m *Member) sumRates(minutes int) api.Rates {
	v := m.fsm.View()
	defer v.Close()
	return rates.Sum(v.Tables, m.ratesTime(), minutes)
}

// ratesTime returns the time of the boundary. That time stands still without a quorum, so the member
// uses its own clock then.
func (m *Member) ratesTime() mail.Time {
	if m.node.Lease().Valid() {
		return m.now()
	}
	return max(m.now(), cluster.WallNow())
}

func (m *Member) countMail() rates.Totals {
	return rates.CountMail(m.smtp.Counts(), m.deliverer.Counts())
}

// queueLength returns the number of undelivered messages of the boundary, as package pressure has counted them.
// Without a quorum the number is not known, because other members may have changed the queue.
func (m *Member) queueLength() (messages int, known bool) {
	for _, r := range m.Pressure().Resources {
		if r.Name == resubmit.Queue && m.node.Lease().Valid() {
			return int(r.Value), true
		}
	}
	return 0, false
}
