package frontend

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"mailraft/smtpd/ingress"
)

// collector reads the counters when Prometheus asks. SMTP sessions have the same metrics
// as at a member.
type collector struct{ f *Frontend }

func describe(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("mailraft_frontend_"+name, help, labels, nil)
}

var (
	transactionsDesc = describe("transactions", "Open transactions.")
	retriesDesc      = describe("retries_total", "Attempts to use a member that failed without the client noticing.")
	abandonedDesc    = describe("broken_total", "Transactions that ended with 451 because their member failed.")
	outcomesDesc     = describe("settled_total", "Messages whose reply was lost and whose outcome was found, by outcome.", "outcome")
	uncertainDesc    = describe("uncertain_total", "Messages whose reply was lost and whose outcome was not found. They may be delivered twice.")

	certificateDesc = describe("certificate_end_seconds", "Expiry of the certificate for a boundary, as a Unix time.", "boundary")
	readyDesc       = describe("member_ready", "1 if a member accepts transactions.", "boundary", "member")
	streamsDesc     = describe("streams", "Idle connections to a member.", "boundary", "member")
	handedOverDesc  = describe("handed_over_total", "Transactions handed over to a member.", "boundary", "member")
)

// Describe implements prometheus.Collector. It describes nothing, because the members are
// not known in advance.
func (c collector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c collector) Collect(ch chan<- prometheus.Metric) {
	count := func(d *prometheus.Desc, v int64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(v), labels...)
	}
	gauge := func(d *prometheus.Desc, v int64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, float64(v), labels...)
	}
	ingress.Metrics{Server: c.f.smtp, Certificates: c.f.ports.Certificates}.Collect(ch)
	gauge(transactionsDesc, int64(c.f.smtp.Counts().Transactions))
	n := &c.f.counters
	count(retriesDesc, n.retries.Load())
	count(abandonedDesc, n.abandoned.Load())
	count(outcomesDesc, n.foundAccepted.Load(), "taken")
	count(outcomesDesc, n.foundNotAccepted.Load(), "not-taken")
	count(uncertainDesc, n.uncertain.Load())
	for _, b := range c.f.boundaries {
		gauge(certificateDesc, b.identity.current().Cert.Leaf.NotAfter.Unix(), b.cfg.Name)
		for _, m := range b.sortedMembers() {
			ready := int64(0)
			if m.checkReady(time.Now()) == nil {
				ready = 1
			}
			gauge(readyDesc, ready, b.cfg.Name, m.name())
			m.mu.Lock()
			idle, transactions := int64(len(m.idle)), m.transactions
			m.mu.Unlock()
			gauge(streamsDesc, idle, b.cfg.Name, m.name())
			count(handedOverDesc, transactions, b.cfg.Name, m.name())
		}
	}
}
