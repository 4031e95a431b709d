package ingress

import (
	"strconv"
	"time"

	"mailraft/internal/metric"
	"mailraft/smtpd"
)

// WriteMetrics writes the SMTP server's Prometheus metrics to w, including the
// time until each certificate expires.
func WriteMetrics(w metric.Writer, server *smtpd.Server, certificates *Certificates) {
	s := server.Counts()
	w.Gauge("smtp_connections", "Open SMTP connections.", float64(s.Open))
	w.Counter("smtp_connections_total", "Accepted SMTP connections.", float64(s.Connections))
	w.Counter("smtp_sessions_total", "SMTP connections that sent EHLO or HELO.", float64(s.Sessions))
	w.Counter("smtp_received_messages_total", "Accepted messages.", float64(s.Received))
	w.Counter("smtp_received_bytes_total", "Total size of accepted messages, in bytes.", float64(s.Bytes))
	w.Counter("smtp_discarded_messages_total", "Messages acknowledged with 250 but discarded by a milter.",
		float64(s.Discarded))

	for r, n := range s.Rejections {
		w.Counter("smtp_rejects_total", "SMTP error replies, by stage and code.",
			float64(n), "stage", r.Stage, "code", strconv.Itoa(r.Code))
	}
	for _, result := range []string{"ok", "denied", "unavailable", "limited"} {
		w.Counter("smtp_auth_total",
			"Authentication attempts by result: ok, denied, unavailable (password could not be checked), limited (too many earlier failures).",
			float64(s.Auth[result]), "result", result)
	}

	for name, n := range s.ReceivedBy {
		w.Counter("application_received_messages_total", "Messages accepted from a declared application.", float64(n), "application", name)
	}
	for name, n := range s.RejectedBy {
		w.Counter("application_rejects_total", "SMTP error replies to a declared application.", float64(n), "application", name)
	}

	for _, cert := range certificates.Validities() {
		w.Gauge("smtp_certificate_expiry_seconds", "Time until the SMTP certificate expires, by file.",
			time.Until(cert.Until).Seconds(), "file", cert.File)
	}

	for name, n := range s.Limited {
		w.Counter("smtp_limited_total", "SMTP error replies caused by a limit, by setting; see docs/reference/smtp-replies.md.",
			float64(n), "limit", name)
	}
	w.Counter("smtp_proxy_errors_total", "Connections closed because the PROXY header was missing or invalid.",
		float64(s.ProxyErrors))
	w.Counter("smtp_tls_errors_total", "Failed TLS handshakes with SMTP clients; see the log for details.",
		float64(s.TLSErrors))

	w.Histogram("smtp_commit_seconds", "Time from the end of a message to the reply.",
		s.Commit.Total, s.Commit.Sum, s.Commit.Buckets)
}
