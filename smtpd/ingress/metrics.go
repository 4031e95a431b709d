package ingress

import (
	"strconv"
	"time"

	"mailraft/internal/metric"
	"mailraft/smtpd"
)

// WriteMetrics exports the counters of an SMTP server to Prometheus, and the time until the
// certificates of its listeners expire.
func WriteMetrics(w metric.Writer, server *smtpd.Server, certificates *Certificates) {
	s := server.Counts()
	w.Gauge("smtp_connections", "SMTP connections open now.", float64(s.Open))
	w.Counter("smtp_connections_total", "Accepted SMTP connections.", float64(s.Connections))
	w.Counter("smtp_sessions_total", "SMTP connections with an EHLO or HELO command.", float64(s.Sessions))
	w.Counter("smtp_received_messages_total", "Accepted messages.", float64(s.Received))
	w.Counter("smtp_received_bytes_total", "Size of all accepted messages, in bytes.", float64(s.Bytes))
	w.Counter("smtp_discarded_messages_total", "Messages that got the reply 250, but were discarded because of a milter.",
		float64(s.Discarded))

	for r, n := range s.Rejects {
		w.Counter("smtp_rejects_total", "Negative replies by stage and code.",
			float64(n), "stage", r.Stage, "code", strconv.Itoa(r.Code))
	}
	for _, result := range []string{"ok", "denied", "away", "limited"} {
		w.Counter("smtp_auth_total",
			"Authentications by result: ok, denied, away (the password could not be checked), "+
				"limited (too many failures before).",
			float64(s.Auth[result]), "result", result)
	}

	for _, cert := range certificates.Lives() {
		w.Gauge("smtp_certificate_expiry_seconds", "Time until an SMTP certificate expires, by its file.",
			time.Until(cert.Until).Seconds(), "file", cert.File)
	}

	for name, n := range s.Limited {
		w.Counter("smtp_limited_total", "Negative replies because of a limit, by its setting; see docs/reference/smtp-replies.md.",
			float64(n), "limit", name)
	}
	w.Counter("smtp_proxy_errors_total", "Connections that were closed because the PROXY header was missing or invalid.",
		float64(s.ProxyErrors))
	w.Counter("smtp_tls_errors_total", "Failed TLS handshakes of SMTP clients; the log has the reasons.",
		float64(s.TLSErrors))

	w.Histogram("smtp_commit_seconds", "Time from the end of a message to the reply.",
		s.Commit.Total, s.Commit.Sum, s.Commit.Buckets)
}
