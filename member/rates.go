package member

import (
	"context"

	"mailraft/admin/api"
	"mailraft/cluster"
	"mailraft/internal/mail"
	"mailraft/internal/pressure"
	"mailraft/member/rates"
)

// startRates starts recording this member's per-minute mail counts for the
// console's charts. Stop calls m.stopRates while Raft is still running, so that
// the last counts can be committed.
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

// sumRates returns the cluster-wide mail rates for the given number of most
// recent minutes.
func (m *Member) sumRates(minutes int) api.Rates {
	v := m.fsm.View()
	defer v.Close()
	return rates.Sum(v.Tables, m.ratesTime(), minutes)
}

// ratesTime returns the current time for rate accounting. This is normally the
// cluster time kept by the state machine, but that stops advancing without a
// quorum, so we fall back to the wall clock. A valid lease shows that we've
// recently been in contact with a quorum.
func (m *Member) ratesTime() mail.Time {
	if m.node.Lease().Valid() {
		return m.now()
	}
	return max(m.now(), cluster.WallNow())
}

// countMail returns this member's running totals of incoming and outgoing mail.
func (m *Member) countMail() rates.Totals {
	return rates.CountMail(m.smtp.Counts(), m.deliverer.Counts())
}

// queueLength returns the number of undelivered messages in the cluster. To
// avoid counting them again, it takes the number from the last back pressure
// measurement, where the queue is one of the monitored resources. The number is
// unknown without a quorum, since other members may have changed the queue.
func (m *Member) queueLength() (messages int, known bool) {
	for _, r := range m.Pressure().Resources {
		if r.Name == pressure.Queue && m.node.Lease().Valid() {
			return int(r.Value), true
		}
	}
	return 0, false
}
