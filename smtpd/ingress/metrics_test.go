package ingress

import (
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"

	"mailraft/internal/metric"
	"mailraft/smtpd"
)

// The metrics exist before the first connection.
func TestMetrics(t *testing.T) {
	server := smtpd.New(smtpd.Config{Hostname: "mx.example.test", Logger: hclog.NewNullLogger()})
	t.Cleanup(func() { server.Close() })
	reg := prometheus.NewRegistry()
	reg.MustRegister(metric.Collector(func(w metric.Writer) { WriteMetrics(w, server, &Certificates{}) }))
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	got := map[string]bool{}
	for _, f := range families {
		got[f.GetName()] = true
	}
	for _, name := range []string{"connections", "connections_total", "sessions_total", "received_messages_total", "received_bytes_total", "auth_total",
		"proxy_errors_total", "tls_errors_total", "commit_seconds"} {
		if !got["mailraft_smtp_"+name] {
			t.Errorf("mailraft_smtp_%s is missing from %v", name, got)
		}
	}
}
