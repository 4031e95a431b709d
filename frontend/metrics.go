package frontend

import (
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

	certificateDesc = describe("certificate_end_seconds", "Expiry of the front end's certificate for the boundary, as a Unix time.")
	readyDesc       = describe("member_ready", "1 if a member accepts transactions.", "member")
	streamsDesc     = describe("streams", "Idle connections to a member.", "member")
	handedOverDesc  = describe("handed_over_total", "Transactions handed over to a member.", "member")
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
	gauge(certificateDesc, c.f.boundary.identity.current().Cert.Leaf.NotAfter.Unix())
	for _, m := range c.f.boundary.sortedMembers() {
		s := m.status()
		ready := int64(0)
		if s.Ready {
			ready = 1
		}
		gauge(readyDesc, ready, s.Name)
		gauge(streamsDesc, int64(s.Streams), s.Name)
		count(handedOverDesc, s.Handed, s.Name)
	}
}
