package admin

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/failover"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

const reportPath = "/v1/databases/DB1/report"

func addCopy(b *admintest.Boundary, c tables.Copy) {
	c.Addr = directory.Addr("lmtp://" + c.Name + ".example.test:24")
	b.Must(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB1", Copies: []tables.Copy{c}})
}

func replicationOf(t *testing.T, c *api.Client) *api.Replication {
	t.Helper()
	return get[api.One[api.Database]](t, c, "/v1/databases/DB1").Item.Copies[1].Replication
}

func statusSeenBy(b *admintest.Boundary, role tables.Role) string {
	w := httptest.NewRecorder()
	newServer(b).Remote(clients(role)).ServeHTTP(w, httptest.NewRequest("GET", "/v1/status", http.NoBody))
	return w.Body.String()
}

func TestReportsNeedBothNamesOnlyWithMoreThanTwoCopies(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	addCopy(b, tables.Copy{Name: "b"})
	incomplete := []api.CopyReport{{}, {Copy: "b"}, {From: "a"}}
	for _, report := range incomplete {
		b.Pass(time.Minute)
		report.DataThrough = at(b.Now)
		post[api.Change](t, c, reportPath, nil, report)
		if r := replicationOf(t, c); r.LossFrom == 0 || r.Behind.Std() > 30*time.Second {
			t.Errorf("%+v: %+v", report, r)
		}
	}
	addCopy(b, tables.Copy{Name: "c"})
	for _, report := range incomplete {
		report.DataThrough = at(b.Now)
		if err := c.Post(t.Context(), reportPath, nil, report, new(api.Change)); err == nil || !strings.Contains(err.Error(), "--copy NAME --from NAME") {
			t.Errorf("%+v: %v", report, err)
		}
	}
	if err := c.Post(t.Context(), reportPath, nil, api.CopyReport{Copy: "b", From: "b", DataThrough: at(b.Now)}, new(api.Change)); err == nil {
		t.Error("accepted a report of a copy replicating from itself")
	}
}

func TestFailedMailboxesAreListedUntilSuccessfulReport(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	addCopy(b, tables.Copy{Name: "b"})
	good, bad := api.CopyReport{DataThrough: at(b.Now)}, api.CopyReport{}
	for i := range 100 {
		bad.Failed = append(bad.Failed, api.FailedMailbox{Mailbox: fmt.Sprint("anna", i), Error: "/home/anna is\n\x1blocked"})
	}
	post[api.Change](t, c, reportPath, nil, good)
	events := len(get[api.List[api.BoundaryEvent]](t, c, "/v1/events").Items)
	for range 3 {
		post[api.Change](t, c, reportPath, nil, bad)
	}
	if r := replicationOf(t, c); r.Failures != 100 || len(r.Failed) != failover.MaxFailedMailboxes || r.LossFrom == 0 {
		t.Errorf("%+v", r)
	}
	if n := len(get[api.List[api.BoundaryEvent]](t, c, "/v1/events").Items); n != events {
		t.Errorf("event count grew from %d to %d", events, n)
	}
	if s := statusSeenBy(b, tables.RoleReader); !strings.Contains(s, "failed for 100 mailboxes; anna0: /home/anna is locked") {
		t.Errorf("a reader sees %s", s)
	}
	if s := statusSeenBy(b, tables.RoleMonitor); strings.Contains(s, "anna") || !strings.Contains(s, `"failures":100`) {
		t.Errorf("a monitor sees %s", s)
	}
	post[api.Change](t, c, reportPath, nil, good)
	if r := replicationOf(t, c); r.Failures != 0 || r.Failed != nil {
		t.Errorf("after a good report: %+v", r)
	}
}

func TestReplicaIsStaleLongBeforeAFailoverLosesMail(t *testing.T) {
	for _, c := range []struct {
		name         string
		lag          time.Duration
		reported     bool
		fresh, stale time.Duration // since the copy was added
		want         string
	}{
		{"reports have stopped", 0, true, 5 * time.Hour, 7 * time.Hour, "it is 7h behind; in 1d16h, a failover would start losing mail"},
		{"a replay lag leaves less time", 24 * time.Hour, true, 2 * time.Hour, 3 * time.Hour, "it is 3h behind; in 20h, a failover would start losing mail"},
		{"mail has expired", 0, true, time.Hour, 48 * time.Hour, "it is 2d behind; a failover may lose mail now"},
		{"there never was a report", 0, false, 5 * time.Hour, 7 * time.Hour, "replication has not been confirmed for 7h"},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := admintest.New(t)
			client := newClient(t, b)
			pass := func(d time.Duration) {
				b.Pass(d)
				b.SetHealth("DB1", "a", true) // otherwise the Safety Net keeps everything, as after an outage
			}
			pass(72 * time.Hour)
			addCopy(b, tables.Copy{Name: "b", Lag: mail.Duration(c.lag.Milliseconds())})
			if c.reported {
				post[api.Change](t, client, reportPath, nil, api.CopyReport{DataThrough: at(b.Now)})
			}
			pass(c.fresh)
			if s := statusSeenBy(b, tables.RoleReader); strings.Contains(s, "is stale") {
				t.Errorf("after %s: %s", c.fresh, s)
			}
			pass(c.stale - c.fresh)
			s := statusSeenBy(b, tables.RoleReader)
			if !strings.Contains(s, "database DB1: copy b is stale: "+c.want) || strings.Contains(s, "--replication live") == c.reported {
				t.Errorf("after %s: %s", c.stale, s)
			}
		})
	}
}

// A copy that's checked over IMAP won't receive duplicates, but it can still be
// missing mail that has left the Safety Net.
func TestCopyWithIMAPIsReportedOnlyWhenItIsStale(t *testing.T) {
	b := admintest.New(t)
	b.AcceptSamples()
	addCopy(b, tables.Copy{Name: "b", IMAP: "imaps://b.example.test"})
	if s := statusSeenBy(b, tables.RoleReader); strings.Contains(s, "copy b") {
		t.Error(s)
	}
	b.Pass(7 * time.Hour)
	if s := statusSeenBy(b, tables.RoleReader); !strings.Contains(s, "copy b is stale") {
		t.Error(s)
	}
}

func TestLiveModeIsNotSuggestedForCopyThatIsBehind(t *testing.T) {
	b := admintest.New(t)
	addCopy(b, tables.Copy{Name: "b", DataThrough: b.Now})
	b.Pass(7 * time.Hour)
	if s := statusSeenBy(b, tables.RoleReader); !strings.Contains(s, "copy b is stale") || strings.Contains(s, "--replication live") {
		t.Error(s)
	}
}

// reportException reports that Bob's mailbox is in sync and Anna's is a day behind.
func reportException(t *testing.T, b *admintest.Boundary, c *api.Client, isDisabled bool) {
	anna := api.Exception{Mailbox: "anna@example.test", Through: b.Now.Add(-24 * time.Hour), Disabled: isDisabled}
	report := api.CopyReport{DataThrough: at(b.Now), Healthy: api.NewNameSet("bob@example.test")}
	report.Exceptions = &api.Exceptions{Count: 1, Earliest: anna.Through, Named: []api.Exception{anna}}
	if isDisabled {
		report.Exceptions.Disabled = 1
	} else {
		report.Failed = []api.FailedMailbox{{Mailbox: anna.Mailbox, Error: "broken"}}
	}
	post[api.Change](t, c, reportPath, nil, report)
}

func TestStatusWarnsOfAnExceptionUnlessItIsDisabled(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	addCopy(b, tables.Copy{Name: "b"})
	b.Pass(25 * time.Hour)
	readReasons := func() string { return strings.Join(get[api.Status](t, c, "/v1/status").Reasons, "\n") }

	reportException(t, b, c, true)
	if reasons := readReasons(); strings.Contains(reasons, "copy b") {
		t.Errorf("a disabled account causes a warning: %s", reasons)
	}

	reportException(t, b, c, false)
	if reasons := readReasons(); !strings.Contains(reasons, "in 23h, a failover would start losing these users' mail") {
		t.Errorf("the status does not say how much time is left: %s", reasons)
	}
	if replicationOf(t, c).Stale {
		t.Error("one lagging mailbox made the whole copy stale")
	}
	if strings.Contains(statusSeenBy(b, tables.RoleMonitor), "anna") {
		t.Error("a monitor sees the name of the exception")
	}
}

func TestActivationDryRunStartsAtEarliestException(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	addCopy(b, tables.Copy{Name: "b"})
	b.Pass(26 * time.Hour)
	reportException(t, b, c, false)

	reply := post[api.Activation](t, c, "/v1/databases/DB1/activate", nil, api.ActivateRequest{Copy: "b", DryRun: true})
	if reply.DataThrough.Sub(reply.Start) != 25*time.Hour { // includes the slack
		t.Errorf("got data-through time %v and request start %v, want them 25h apart", reply.DataThrough, reply.Start)
	}
}

func TestManualReportCoversExceptionsOnlyIfRepeated(t *testing.T) {
	for run, behind := range map[api.RunState]time.Duration{{}: 24 * time.Hour, {SupportsSwitchover: true}: 0, {Seeded: true}: 0} {
		b := admintest.New(t)
		c := newClient(t, b)
		addCopy(b, tables.Copy{Name: "b"})
		b.Pass(26 * time.Hour)
		now := b.Now
		reportException(t, b, c, false)

		post[api.Change](t, c, reportPath, nil, api.CopyReport{DataThrough: at(now), RunState: run})
		if reply := planActivationOfB(t, c); now.Sub(reply.DataThrough) != behind {
			t.Errorf("after a report with %+v, the copy is %v behind", run, now.Sub(reply.DataThrough))
		}

		post[api.Change](t, c, reportPath, nil, api.CopyReport{DataThrough: at(now), RunState: run})
		if reply := planActivationOfB(t, c); reply.DataThrough != now {
			t.Errorf("after a repeated report with %+v, the copy is %v behind", run, now.Sub(reply.DataThrough))
		}
	}
}

func planActivationOfB(t *testing.T, c *api.Client) api.Activation {
	return post[api.Activation](t, c, "/v1/databases/DB1/activate", nil, api.ActivateRequest{Copy: "b", DryRun: true})
}

func TestActivationWarnsOfADisabledAccountThatIsBehind(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	addCopy(b, tables.Copy{Name: "b"})
	b.Pass(26 * time.Hour)
	reportException(t, b, c, true)

	if warnings := strings.Join(planActivationOfB(t, c).Warnings, "\n"); !strings.Contains(warnings, "anna@example.test") {
		t.Errorf("got warnings: %s", warnings)
	}
}

func TestMaintenanceWarnsOfAnExceptionThatIsOlderThanTheSafetyNet(t *testing.T) {
	b, c := newPair(t)
	b.Pass(26 * time.Hour)
	reportException(t, b, c, false)
	b.Pass(30 * time.Hour)

	report := api.CopyReport{DataThrough: at(b.Now), Healthy: api.NewNameSet("bob@example.test")}
	report.Exceptions = replicationOf(t, c).Exceptions
	post[api.Change](t, c, reportPath, nil, report)

	change := post[api.Change](t, c, "/v1/mailbox-hosts/127.0.0.1/vacate", nil, api.HostRequest{DryRun: true})
	if warnings := strings.Join(change.Warnings, "\n"); !strings.Contains(warnings, "cannot be resubmitted: mailboxes that are behind") {
		t.Errorf("got warnings: %s", warnings)
	}
}

func TestQuarantineWarningSurvivesFailoverAndFailedRun(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	addCopy(b, tables.Copy{Name: "b"})
	isWarned := func() bool {
		return strings.Contains(statusSeenBy(b, tables.RoleReader), "in quarantine: 1; anna: 3 messages")
	}

	quarantine := &api.Quarantine{Count: 1, Named: []api.QuarantinedMail{{Mailbox: "anna", Messages: 3}}}
	post[api.Change](t, c, reportPath, nil, api.CopyReport{DataThrough: at(b.Now), Quarantine: quarantine})
	if r := replicationOf(t, c); !isWarned() || r.Failures > 0 || r.Exceptions != nil {
		t.Errorf("a reader sees %s", statusSeenBy(b, tables.RoleReader))
	}
	if s := statusSeenBy(b, tables.RoleMonitor); strings.Contains(s, "anna") || !strings.Contains(s, `"quarantine":{"count":1`) {
		t.Errorf("a monitor sees %s", s)
	}

	post[api.Activation](t, c, "/v1/databases/DB1/activate", nil, api.ActivateRequest{Copy: "b"})
	failed := []api.FailedMailbox{{Mailbox: api.AllMailboxes}}
	post[api.Change](t, c, reportPath, nil, api.CopyReport{Copy: "a", Failed: failed})
	if !isWarned() {
		t.Error("the warning cleared without a successful report")
	}

	b.Pass(time.Minute)
	post[api.Change](t, c, reportPath, nil, api.CopyReport{Copy: "a", DataThrough: at(b.Now)})
	if isWarned() {
		t.Error("the warning did not clear after a report without quarantined mail")
	}
}
