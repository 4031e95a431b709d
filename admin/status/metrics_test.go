package status

import (
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"mailraft/admin/admintest"
	"mailraft/fsm/command"
)

func TestMetrics(t *testing.T) {
	b := admintest.New(t)
	b.AcceptSamples()
	b.SetHealth("DB1", "a", true)
	b.Must(command.KindRequestAdd, command.RequestAdd{Database: "DB1", Start: admintest.Start})
	extra := prometheus.NewCounter(prometheus.CounterOpts{Name: "mailraft_smtp_received_messages_total", Help: "x"})
	extra.Add(5)
	s := newReporter(b)
	s.Metrics = []prometheus.Collector{extra}
	code, body := fetch(s.HealthHandler(), "/metrics")
	if code != 200 {
		t.Fatalf("%d %s", code, body)
	}
	for _, want := range []string{
		`mailraft_build_info{go_version="`,
		`mailraft_messages{database="DB1",state="deferred"} 1`,
		`mailraft_messages_bytes{database="DB1",state="ready"} 2000`,
		`mailraft_oldest_message_age_seconds{database="DB1",state="suspended"} 0`,
		`mailraft_safetynet_deliveries{database="DB1"} 2`,
		`mailraft_scan_truncated{of="queue"} 0`,
		`mailraft_raft_is_leader 1`,
		`mailraft_raft_peer_applied_index{peer="m2"} 97`,
		`mailraft_members{state="up"} 3`,
		`mailraft_failure_tolerance 1`,
		`mailraft_lease_seconds 7`,
		`mailraft_ready{check="disk"} 1`,
		`mailraft_databases{state="healthy"} 1`,
		`mailraft_copy_healthy{copy="a",database="DB1"} 1`,
		`mailraft_copy_active{copy="a",database="DB1"} 1`,
		`mailraft_database_activation{database="DB1"} 1`,
		`mailraft_activation_suspended{database="DB1"} 0`,
		`mailraft_resubmit_requests{state="running"} 1`,
		`mailraft_resubmit_recipients{outcome="waiting"} 0`,
		`mailraft_safetynet_expiry_paused 0`,
		`mailraft_pressure_level{resource="disk"} 0`,
		`mailraft_pressure_limit{level="high",resource="disk"} 1.073741824e+09`,
		`mailraft_pressure_headroom{resource="disk"} 3.221225472e+09`,
		`mailraft_smtp_received_messages_total 5`,
		`go_goroutines`,
	} {
		if !strings.Contains(body, "\n"+want) {
			t.Errorf("missing %s", want)
		}
	}
	if t.Failed() {
		t.Log(body)
	}
}

// hasSeries reports whether any line in metrics starts with begin.
func hasSeries(metrics, begin string) bool { return strings.Contains("\n"+metrics, "\n"+begin) }
