package status

import (
	"slices"
	"strings"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
)

func TestMetricsReflectSiteStatus(t *testing.T) {
	b := admintest.NewSite(t)
	reportDifferences("a", 2, "user carl@example.org")(b)
	reportFindings("b", api.FindingPostfixDown, api.FindingPostfixBacklog)(b)

	_, metrics := fetch(newReporter(b).HealthHandler(), "/metrics")
	for _, want := range []string{
		`mailraft_service_status{check="readable"} 1`,
		`mailraft_service_status{check="failover"} 0`,
		`mailraft_server_active{database="DB1",server="m1"} 1`,
		`mailraft_server_silent{database="DB1",server="m2"} 0`,
		`mailraft_server_condition{database="DB1",part="postfix",server="m1"} 1`,
		`mailraft_server_condition{database="DB1",part="postfix",server="m2"} 0`,
		`mailraft_server_finding{database="DB1",kind="postfix-down",server="m2"} 1`,
		`mailraft_server_postfix_messages{database="DB1",server="m2"} 3`,
		`mailraft_server_disk_free_bytes{database="DB1",server="m1"} 8.589934592e+10`,
		`mailraft_server_differences{database="DB1"} 2`,
	} {
		if !hasSeries(metrics, want+"\n") {
			t.Errorf("missing %s", want)
		}
	}
	for _, unwanted := range []string{"carl", "a detail", "postfix-backlog"} {
		if strings.Contains(metrics, unwanted) {
			t.Errorf("the metrics contain %q", unwanted)
		}
	}
}

func TestSilentServerHasNoOtherMetrics(t *testing.T) {
	b := admintest.NewSite(t)
	silenceSecondServer(b)

	_, metrics := fetch(newReporter(b).HealthHandler(), "/metrics")
	var got []string
	for line := range strings.Lines(metrics) {
		if strings.Contains(line, `server="m2"`) {
			got = append(got, strings.TrimSpace(line))
		}
	}
	want := []string{`mailraft_server_active{database="DB1",server="m2"} 0`, `mailraft_server_silent{database="DB1",server="m2"} 1`}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestMetricCountsMailboxesWithQuarantinedMail(t *testing.T) {
	b := admintest.NewSite(t)
	for quarantine, count := range map[*api.Quarantine]string{{Count: 2}: "2", nil: "0"} {
		b.ReportReplication(command.DatabaseChange{Quarantine: quarantine})

		_, metrics := fetch(newReporter(b).HealthHandler(), "/metrics")
		if want := `mailraft_database_mailboxes_with_quarantined_mail{database="DB1"} ` + count; !hasSeries(metrics, want) {
			t.Errorf("missing %s", want)
		}
	}
}

func TestStaleSubscriptionsWarnWithoutImpairingTheStandby(t *testing.T) {
	b := admintest.NewSite(t)
	for _, count := range []int{2, 0} {
		b.ReportReplication(command.DatabaseChange{Run: api.RunState{SupportsSwitchover: true, StaleSubscriptions: count}})

		status := currentStatus(t, b)
		isWarned := strings.Contains(strings.Join(status.Reasons, "\n"), "outdated folder subscriptions")
		if isWarned != (count > 0) {
			t.Errorf("with %d affected mailboxes, got problems %q", count, status.Reasons)
		}
		if _, metrics := fetch(newReporter(b).HealthHandler(), "/metrics"); !hasSeries(metrics, `mailraft_service_status{check="failover"} 1`) {
			t.Errorf("with %d affected mailboxes, a failover isn't expected to work", count)
		}
	}
}

func TestOutdatedServiceWarnsWithoutImpairingTheStandby(t *testing.T) {
	b := admintest.NewSite(t)
	for _, needsRestart := range []bool{true, false} {
		b.ReportReplication(command.DatabaseChange{Run: api.RunState{SupportsSwitchover: true, NeedsRestart: needsRestart}})

		status := currentStatus(t, b)
		if isWarned := strings.Contains(strings.Join(status.Reasons, "\n"), "settings have changed"); isWarned != needsRestart {
			t.Errorf("with NeedsRestart = %t, got problems %q", needsRestart, status.Reasons)
		}
		if _, metrics := fetch(newReporter(b).HealthHandler(), "/metrics"); !hasSeries(metrics, `mailraft_service_status{check="failover"} 1`) {
			t.Errorf("with NeedsRestart = %t, a failover isn't expected to work", needsRestart)
		}
	}
}

func TestWipedMailboxesAreCritical(t *testing.T) {
	b := admintest.NewSite(t)
	for _, count := range []int{2, 0} {
		b.ReportReplication(command.DatabaseChange{
			Run: api.RunState{SupportsSwitchover: true, WipedMailboxes: count}, Unreplicated: []api.Unreplicated{{Copy: "a"}},
		})

		status := currentStatus(t, b)
		isWarned := strings.Contains(strings.Join(status.Reasons, "\n"), "mail is gone from both servers; mailboxes affected: 2")
		if isWarned != (count > 0) || (status.Health == "critical") != isWarned {
			t.Errorf("with %d wiped mailboxes, got health %s and problems %q", count, status.Health, status.Reasons)
		}
	}
}

func TestMonitorSeesServerProblemsWithoutDetails(t *testing.T) {
	for _, tt := range []struct {
		fault siteFault
		want  []string
	}{
		{fault: reportFindings("b", api.FindingCertificateExpiring), want: []string{"m2: a certificate expires soon"}},
		{fault: reportFindings("b", api.FindingProxyDown), want: []string{"m2: HAProxy is not responding", "readable: Yes, but only through m1", "failover: No"}},
		{fault: reportDifferences("a", 1, "user carl@example.org"), want: []string{"the servers for DB1 differ", "failover: Yes, but"}},
		{fault: silenceSecondServer, want: []string{"m2: server is not reporting", "failover: Unknown"}},
	} {
		b := admintest.NewSite(t)
		tt.fault(b)
		if got := ForMonitor(currentStatus(t, b)).Reasons; !slices.Equal(got, tt.want) {
			t.Errorf("got reasons %q, want %q", got, tt.want)
		}
	}
}
