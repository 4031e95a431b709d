package status

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/internal/mail"
)

func TestAlertIdentityIgnoresText(t *testing.T) {
	for _, count := range []int{1, 2} {
		b := admintest.New(t)
		for _, hop := range []string{"a", "b"} {
			p := mail.Problemf("detour", hop, "%d attempts to reach %s failed", count, hop)
			b.Member.Notices = append(b.Member.Notices, api.Notice{Member: admintest.M1, Name: "m1", MemberProblem: p})
		}

		got := slices.Sorted(maps.Keys(currentStatus(t, b).Problems))
		if want := []string{"m1: detour a", "m1: detour b"}; !slices.Equal(got, want) {
			t.Errorf("after %d attempts: got keys %q, want %q", count, got, want)
		}
	}
}

func TestFixesSuitTheMember(t *testing.T) {
	for _, tt := range []struct {
		report api.MemberReport
		want   []string
	}{
		{api.MemberReport{}, []string{"systemctl reload mailraft", "mailraft config check", "journalctl -u mailraft -g corrupt"}},
		{api.MemberReport{IsStandalone: true}, []string{"kill -HUP PID", "mailraft config check", "less LOGFILE"}},
		{
			api.MemberReport{IsStandalone: true, IsPod: true},
			[]string{"helm upgrade RELEASE CHART --values FILE", "kubectl exec m2 -- mailraft config check", "kubectl logs m2"},
		},
	} {
		b := admintest.New(t)
		m2 := tt.report
		m2.Name, m2.Scrub.Unchecked = "m2", 1
		fault := mail.Problemf("rejected-reload", "", "rejected").WithFixes(mail.Fix{Task: mail.TaskReload})
		m2.FaultDetails = []mail.MemberProblem{fault}
		b.Reported = byMember{admintest.M2: m2}

		st := currentStatus(t, b)
		if got := listCommands(st); !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(tt.want))) {
			t.Errorf("got %q, want %q", got, tt.want)
		}
		host := hostOf(&st.Members[1])
		if m2.IsPod {
			host = anyHost
		}
		if slices.ContainsFunc(st.Actions, func(a api.Action) bool { return a.Host != host }) {
			t.Errorf("got %+v, want them on host %q", st.Actions, host)
		}
	}
}

// Version 0.9.0 only sends sentences. Each must be an alert of its own, which
// stays the same when a count changes.
func TestReportWithoutKinds(t *testing.T) {
	const report = `{"name": "m2", "faults": ["%[1]d files are missing", "%[1]d ports are closed"],
		"notices": [{"member": "m2", "text": "%[1]d writes are slow"}, {"member": "m2", "text": "%[1]d restarts"}],
		"shortages": ["%[1]d sessions were closed"], "verify_warnings": ["%[1]d replies were unclear"]}`
	keys := func(count int) []string {
		var m2 api.MemberReport
		if err := json.Unmarshal(fmt.Appendf(nil, report, count), &m2); err != nil {
			t.Fatal(err)
		}
		b := admintest.New(t)
		b.Reported = byMember{admintest.M2: m2}
		return slices.Sorted(maps.Keys(currentStatus(t, b).Problems))
	}

	if before, after := keys(1), keys(2); len(before) != 6 || !slices.Equal(before, after) {
		t.Errorf("got keys %q, then %q; want the same six", before, after)
	}
}
