package status

import (
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/internal/mail"
)

// newShopRelay returns a relay with one message from the declared application "shop".
func newShopRelay(t *testing.T) *relay {
	r := newRelay(t)
	r.Must(command.KindDirectory, command.Directory{Applications: []api.Application{{Name: "idle"}, {Name: "shop", Rate: "1/1h"}}})
	s := r.submission("shop@site.test")
	s.Trace.Application = "shop"
	r.Must(command.KindAccept, command.Accept{Submission: *s})
	return r
}

func TestApplicationNotesDoNotAffectHealth(t *testing.T) {
	r := newShopRelay(t)
	ago := func(d time.Duration) map[string]mail.Time { return map[string]mail.Time{"shop": r.Now.Add(-d)} }
	type reports = [3]api.ApplicationReport
	noLogin := api.ApplicationReport{WithoutLogin: []string{"shop"}}
	const unknownLogin, unsigned = "Application shop has no network", "Mail from application shop is leaving without a DKIM signature"

	for name, c := range map[string]struct {
		reports reports
		note    string
		want    int
	}{
		"no member has the login": {reports{noLogin, noLogin, noLogin}, unknownLogin, 1},
		"one member has it":       {reports{noLogin, {}, noLogin}, unknownLogin, 0},
		"unsigned":                {reports{{Granted: ago(time.Hour)}, {Unsigned: ago(time.Minute)}}, unsigned, 1},
		"granted since":           {reports{{Granted: ago(time.Minute)}, {Unsigned: ago(time.Hour)}}, unsigned, 0},
		"unsigned long ago":       {reports{{Unsigned: ago(25 * time.Hour)}}, unsigned, 0},
		"limited":                 {reports{{LimitedLogins: []string{"ann"}}, {LimitedLogins: []string{"ann"}}}, "application add ann", 1},
		"declared since":          {reports{{LimitedLogins: []string{"shop"}}}, "Login shop", 0},
		"many limited":            {reports{{LimitedLogins: strings.Split("abcdefghijkl", "")}}, "2 more notes", 1},
	} {
		r.Reported = map[mail.MemberID]api.MemberReport{}
		for i, report := range c.reports {
			r.Reported[mail.MemberID(i+1)] = api.MemberReport{MemberStatus: r.Member, Applications: report}
		}
		if st := currentStatus(t, r.Boundary); strings.Count(strings.Join(st.Warnings, "\n"), c.note) != c.want || st.Health != "healthy" {
			t.Errorf("%s: %s, with notes %q and problems %q", name, st.Health, st.Warnings, st.Reasons)
		}
	}
}

func TestApplicationBacklogAndMetrics(t *testing.T) {
	r := newShopRelay(t)
	r.Pass(time.Hour)
	hasNote := func() bool {
		return strings.Contains(strings.Join(currentStatus(t, r.Boundary).Warnings, "\n"), "from application shop, which has a rate")
	}
	if !hasNote() || !r.isHealthy(t) {
		t.Errorf("behind a rate: %+v", currentStatus(t, r.Boundary))
	}

	r.Must(command.KindQueue, command.QueueChange{Key: "application/shop", Suspend: true})
	if hasNote() {
		t.Error("the rate is blamed for suspended mail")
	}
	_, body := fetch(newReporter(r.Boundary).HealthHandler(), "/metrics")
	for _, want := range []string{
		`messages{application="shop"} 1`, `oldest_message_age_seconds{application="shop"} 3600`, `suspended{application="shop"} 1`,
		`messages{application="idle"} 0`, `oldest_message_age_seconds{application="idle"} 0`, `suspended{application="idle"} 0`,
	} {
		if !hasSeries(body, "mailraft_application_"+want) {
			t.Errorf("missing %s", want)
		}
	}
}
