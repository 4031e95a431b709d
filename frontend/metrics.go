package frontend

import (
	"mailraft/internal/logbuffer"
	"mailraft/internal/metric"
	"mailraft/smtpd/ingress"
)

// writeMetrics exports the counters of the front end to Prometheus. They show how often a
// member (a server of the cluster) has failed, and what this has meant for clients: nothing, a
// retry, or a possible duplicate. SMTP sessions have the same metrics as at a member.
func (f *Frontend) writeMetrics(w metric.Writer) {
	ingress.WriteMetrics(w, f.smtp, f.ports.Certificates)
	w.Gauge("frontend_transactions", "Open transactions.", float64(f.smtp.Counts().Transactions))
	n := &f.counters
	w.Counter("frontend_retries_total", "Attempts to use a member that failed without the client noticing.",
		float64(n.retries.Load()))
	w.Counter("frontend_broken_total", "Transactions that ended with 451 because their member failed.",
		float64(n.abandoned.Load()))
	settled := map[string]int64{"taken": n.foundAccepted.Load(), "not-taken": n.foundNotAccepted.Load()}
	for outcome, messages := range settled {
		w.Counter("frontend_settled_total", "Messages whose reply was lost and whose outcome was found, by outcome.",
			float64(messages), "outcome", outcome)
	}
	w.Counter("frontend_uncertain_total",
		"Messages whose reply was lost and whose outcome was not found. They may be delivered twice.",
		float64(n.uncertain.Load()))
	w.Gauge("frontend_certificate_end_seconds", "Expiry of the front end's certificate for the boundary, as a Unix time.",
		float64(f.boundary.identity.current().Cert.Leaf.NotAfter.Unix()))
	w.Counter("frontend_log_dropped_lines_total", "Log lines that were dropped because the reader of the log had stalled.",
		float64(logbuffer.Stderr.Dropped()))
	for _, m := range f.boundary.sortedMembers() {
		s := m.status()
		w.Gauge("frontend_member_ready", "1 if a member accepts transactions.", metric.Bool(s.Ready), "member", s.Name)
		w.Gauge("frontend_streams", "Idle connections to a member.", float64(s.Streams), "member", s.Name)
		w.Counter("frontend_handed_over_total", "Transactions handed over to a member.",
			float64(s.HandedOver), "member", s.Name)
	}
}
