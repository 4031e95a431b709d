package admin

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// testSite is a pair that starts with copy a active, and has a fake replication
// service that completes each switchover phase. It runs in virtual time.
type testSite struct {
	*admintest.Boundary
	t       *testing.T
	handler http.Handler

	failedIn ops.Op // the phase in which a mailbox fails
	closings int    // number of times the service has closed user sessions
}

// runOnSite runs test against a healthy site.
func runOnSite(t *testing.T, test func(s *testSite)) {
	synctest.Test(t, func(t *testing.T) {
		b := admintest.NewSite(t)
		s := &testSite{Boundary: b, t: t, handler: newServer(b).API()}
		s.reportRun(command.DatabaseChange{})
		test(s)
	})
}

func (s *testSite) database() tables.Database {
	v := s.View()
	defer v.Close()
	d, _ := v.Database("DB1")
	return d
}

func (s *testSite) reportRun(c command.DatabaseChange) {
	c.Run.SupportsSwitchover = true
	s.ReportReplication(c)
}

func (s *testSite) failMailbox(run tables.RunState) {
	s.reportRun(command.DatabaseChange{Run: run, Failures: 1, Failed: []api.FailedMailbox{{Mailbox: "anna@example.test"}}})
}

// runHealthy advances the log's clock by d, then has both servers and the
// replication service report that they're healthy.
func (s *testSite) runHealthy(d time.Duration) {
	s.Pass(d)
	s.ReportServer("a", admintest.HealthyServer())
	s.ReportServer("b", admintest.HealthyServer())
	s.reportRun(command.DatabaseChange{})
}

// fakeReplication acts as the pair's replication service until ctx is done.
func (s *testSite) fakeReplication(ctx context.Context) {
	for ctx.Err() == nil {
		d := s.database()
		phase, run := ops.None, tables.RunState{CatchUp: d.CatchUpDeadline, Switchover: d.SwitchoverDeadline}
		if d.CatchUpDeadline != 0 {
			phase = ops.CatchUp
		}
		if d.SwitchoverDeadline != 0 {
			phase = ops.Switchover
			s.closings++
		}

		switch phase {
		case ops.None:
		case s.failedIn:
			s.failMailbox(run)
		default:
			s.reportRun(command.DatabaseChange{Run: run})
		}
		time.Sleep(time.Second)
	}
}

// send makes a request while the fake service is running, and returns the
// response. It calls the handler directly, because a socket would stop virtual
// time from advancing.
func (s *testSite) send(method, path string, order any) *httptest.ResponseRecorder {
	ctx, cancel := context.WithCancel(s.t.Context())
	go s.fakeReplication(ctx)
	defer time.Sleep(time.Second)
	defer cancel()
	synctest.Wait()

	body, _ := json.Marshal(order)
	reply := httptest.NewRecorder()
	s.handler.ServeHTTP(reply, httptest.NewRequest(method, path, bytes.NewReader(body)))
	return reply
}

// hostOp sends each operation for a copy's host.
func (s *testSite) hostOp(copy string, operations ...ops.Op) {
	host := map[string]string{"a": "127.0.0.1", "b": "127.0.0.2"}[copy]
	for _, op := range operations {
		s.send(http.MethodPost, "/v1/mailbox-hosts/"+host+"/"+string(op), api.HostRequest{})
	}
}

func (s *testSite) shutDown(copy string) { s.hostOp(copy, ops.Shutdown, ops.Handover) }

// boot brings a server back and keeps it up long enough to take over the users.
func (s *testSite) boot(copy string) {
	s.hostOp(copy, ops.Boot)
	s.SetHealth("DB1", copy, true)
	s.runHealthy(time.Minute)
	s.runHealthy(time.Minute)
}

// failOver kills the active copy and reports whether the leader can activate
// the other one.
func (s *testSite) failOver() bool {
	d := s.database()
	s.SetHealth("DB1", d.Active, false)
	other := map[string]string{"a": "b", "b": "a"}[d.Active]
	activate := command.Activate{Database: "DB1", Copy: other, From: d.Active, Activation: d.Activation, Auto: true, Term: 1}
	answer, _ := s.Propose(s.t.Context(), command.KindActivate, activate)
	return answer.Rejected == nil
}

func (s *testSite) status() (st api.Status) {
	if err := json.Unmarshal(s.send(http.MethodGet, "/v1/status", nil).Body.Bytes(), &st); err != nil {
		s.t.Fatal(err)
	}
	return st
}

func (s *testSite) expectActive(want string) {
	s.t.Helper()
	if got := s.database().Active; got != want {
		s.t.Errorf("copy %s is active, want %s", got, want)
	}
}

func (s *testSite) expectProblem(text string) {
	s.t.Helper()
	if reasons := s.status().Reasons; !strings.Contains(strings.Join(reasons, "\n"), text) {
		s.t.Errorf("got problems %q, want one containing %q", reasons, text)
	}
}

// outcome describes which events move users to a passive copy.
type outcome struct {
	status             string // the short answer to "Would a failover work now?"
	handover, failback bool
	failoverInReboot   bool // fails over immediately if the active server shuts down and stays off
	failoverAfterCrash bool
	plannedSwitch      bool // "--away-from"
}

func TestEachEventRespectsStandbyRating(t *testing.T) {
	ready := outcome{
		status: "Yes", handover: true, failback: true, failoverInReboot: true, failoverAfterCrash: true, plannedSwitch: true,
	}
	remarkable := ready
	remarkable.status = "Yes, but"
	impaired := outcome{status: "Yes, but", failoverAfterCrash: true, plannedSwitch: true}
	impairedForAll, silent := impaired, impaired
	impairedForAll.status, silent.status = "No", "Unknown"
	unusable := outcome{status: "No"}

	type fault func(s *testSite, passive string)
	find := func(kind api.FindingKind) fault {
		return func(s *testSite, passive string) { s.ReportServer(passive, admintest.HealthyServer(kind)) }
	}
	report := func(c command.DatabaseChange) fault { return func(s *testSite, _ string) { s.reportRun(c) } }

	for name, tt := range map[string]struct {
		cause fault
		want  outcome
	}{
		"no fault":             {func(*testSite, string) {}, ready},
		"an outdated file":     {find(api.FindingOutdated), ready},
		"a stopped milter":     {find(api.FindingMilterDown), ready},
		"a copied main.cf":     {find(api.FindingPostfixFallback), ready},
		"differing files":      {find(api.FindingFilesDiffer), ready},
		"uncompared files":     {find(api.FindingFileCompareFailed), ready},
		"unsafe permissions":   {find(api.FindingPermissions), ready},
		"deletions not kept":   {find(api.FindingDeletionsNotKept), ready},
		"a nested namespace":   {find(api.FindingNestedNamespace), ready},
		"a full state disk":    {find(api.FindingStateDisk), ready},
		"a disabled account":   {report(command.DatabaseChange{Exceptions: &tables.Exceptions{Count: 1, Disabled: 1}}), ready},
		"a nearly full disk":   {find(api.FindingDiskLow), remarkable},
		"no comparison":        {find(api.FindingCompareFailed), remarkable},
		"a failing mailbox":    {func(s *testSite, _ string) { s.failMailbox(tables.RunState{}) }, impaired},
		"a mailbox far behind": {report(command.DatabaseChange{Exceptions: &tables.Exceptions{Count: 1}}), impaired},
		"waiting mailboxes":    {report(command.DatabaseChange{Run: tables.RunState{Waiting: 3}}), impaired},
		"stale passwords":      {find(api.FindingUserReplication), impaired},
		"a failed self-test":   {find(api.FindingSelfTestFailed), impaired},
		"a bypass in Postfix":  {find(api.FindingPostfixBypass), impaired},
		"different settings": {func(s *testSite, passive string) {
			s.ReportServer(passive, api.ServerReport{Comparison: &api.Comparison{At: s.Now, Count: 1}})
		}, impaired},
		"a silent replication": {func(s *testSite, _ string) { s.Pass(61 * time.Second) }, impaired},
		"a silent server": {func(s *testSite, _ string) {
			s.Pass(2 * time.Minute)
			s.reportRun(command.DatabaseChange{})
		}, silent},
		"a full disk":            {find(api.FindingDiskUnusable), impairedForAll},
		"a missing small disk":   {find(api.FindingDiskMissing), impairedForAll},
		"a dead Postfix":         {find(api.FindingPostfixDown), impairedForAll},
		"a dead HAProxy":         {find(api.FindingProxyDown), impairedForAll},
		"a dead port of Dovecot": {find(api.FindingDovecotPort), impairedForAll},
		"broken IMAP":            {find(api.FindingIMAPBroken), impairedForAll},
		"a broken hook":          {find(api.FindingHookBroken), impairedForAll},
		"lost settings":          {find(api.FindingDovecotSettings), impairedForAll},
		"no list of users":       {find(api.FindingUserList), impairedForAll},
		"an expired certificate": {find(api.FindingCertificateExpired), impairedForAll},
		"a dead user database": {func(s *testSite, passive string) {
			s.ReportServer(passive, api.ServerReport{Users: api.UsersFailed})
		}, impairedForAll},
		"a dead Dovecot":    {func(s *testSite, passive string) { s.SetHealth("DB1", passive, false) }, unusable},
		"a shutdown":        {func(s *testSite, passive string) { s.shutDown(passive) }, unusable},
		"an emptied server": {report(command.DatabaseChange{Run: tables.RunState{Damage: tables.Emptied}}), unusable},
		"a missing disk": {func(s *testSite, passive string) {
			s.ReportServer(passive, api.ServerReport{Users: api.UsersFailed, Findings: []api.Finding{{Kind: api.FindingDiskMissing}}})
		}, unusable},
	} {
		t.Run(name, func(t *testing.T) {
			var got outcome
			runOnSite(t, func(s *testSite) {
				tt.cause(s, "b")
				got.status = strings.TrimSuffix(s.status().Answers.Failover.Short, ", to m2")
				got.failoverAfterCrash = s.failOver()
			})
			runOnSite(t, func(s *testSite) {
				tt.cause(s, "b")
				s.shutDown("a")
				got.handover = s.database().Active == "b"
				got.failoverInReboot = got.handover || s.failOver()
			})
			runOnSite(t, func(s *testSite) {
				tt.cause(s, "b")
				s.hostOp("a", ops.Vacate)
				got.plannedSwitch = s.database().Active == "b"
			})
			runOnSite(t, func(s *testSite) {
				s.shutDown("a")
				s.boot("a")
				tt.cause(s, "a")
				s.hostOp("a", ops.Failback)
				got.failback = s.database().Active == "a"
			})

			if got != tt.want {
				t.Errorf("got  %+v\nwant %+v", got, tt.want)
			}
		})
	}
}

func TestRebootsInEitherOrderLeaveTheSiteAsItWas(t *testing.T) {
	for _, order := range []string{"a", "b", "ab", "ba", "aa", "aba"} {
		runOnSite(t, func(s *testSite) {
			for copy := range strings.SplitSeq(order, "") {
				s.shutDown(copy)
				s.boot(copy)
			}
			s.hostOp("b", ops.Failback)
			s.hostOp("a", ops.Failback)
			s.runHealthy(time.Second)

			s.expectActive("a")
			if st := s.status(); st.Health != "healthy" {
				t.Errorf("reboot order %s: got problems %q, want none", order, st.Reasons)
			}
		})
	}
}

func TestUsersWaitTenMinutesForARebootIfTheStandbyIsImpaired(t *testing.T) {
	runOnSite(t, func(s *testSite) {
		s.failMailbox(tables.RunState{})
		s.shutDown("a")
		s.Pass(9 * time.Minute)
		if s.failOver() {
			t.Error("failed over without waiting for the reboot")
		}
		if got, want := s.status().Actions[0].Command, "mailraft database activate DB1 --copy b --force"; got != want {
			t.Errorf("got first fix %q, want %q", got, want)
		}

		s.Pass(time.Minute)
		if !s.failOver() {
			t.Error("no failover after the reboot wait expired")
		}

		s.boot("a")
		s.hostOp("a", ops.Failback)
		s.expectActive("a")
	})
}

func TestStatusDoesNotPromiseFailoverToSuspendedCopy(t *testing.T) {
	runOnSite(t, func(s *testSite) {
		s.hostOp("b", ops.Vacate)
		s.failMailbox(tables.RunState{})
		s.shutDown("a")

		if reasons := s.status().Reasons; strings.Contains(strings.Join(reasons, "\n"), "failing over in") {
			t.Errorf("status promises a failover: %q", reasons)
		}
	})
}

func TestWaitForARebootEndsWhenDovecotIsBack(t *testing.T) {
	runOnSite(t, func(s *testSite) {
		s.failMailbox(tables.RunState{})
		s.shutDown("a")
		s.Pass(time.Second)
		s.hostOp("a", ops.Boot)
		if s.failOver() {
			t.Error("failed over after the boot, before Dovecot had started")
		}

		s.SetHealth("DB1", "a", true)
		if !s.failOver() {
			t.Error("no failover for a crash after the reboot")
		}
	})
}

func TestUsersWaitForARebootIfTheHandoverFindsAFailingMailbox(t *testing.T) {
	runOnSite(t, func(s *testSite) {
		s.failedIn = ops.Switchover
		s.shutDown("a")
		s.expectActive("a")
		if s.failOver() {
			t.Error("failed over without waiting for the reboot")
		}
	})
}

func TestReplicationFailureAtShutdownDoesNotDelayFailover(t *testing.T) {
	runOnSite(t, func(s *testSite) {
		s.hostOp("a", ops.Shutdown)
		s.reportRun(command.DatabaseChange{Failures: 1, Failed: []api.FailedMailbox{{Mailbox: api.AllMailboxes}}})
		if !s.failOver() {
			t.Error("failover was delayed")
		}
	})
}

func TestHandoverWaitsForAServerThatIsBooting(t *testing.T) {
	runOnSite(t, func(s *testSite) {
		s.shutDown("a")
		s.SetHealth("DB1", "a", false)
		time.AfterFunc(standbyTimeout/2, func() {
			s.Must(command.KindDatabase, command.DatabaseChange{Op: ops.Boot, Name: "DB1", Copies: []tables.Copy{{Name: "a"}}})
			s.SetHealth("DB1", "a", true)
		})

		s.shutDown("b")
		s.expectActive("a")
	})
}

func TestHandoverContinuesAfterFailedCatchUp(t *testing.T) {
	runOnSite(t, func(s *testSite) {
		s.failedIn = ops.CatchUp
		s.shutDown("a")
		s.expectActive("b")
	})
}

func TestNoFailbackAfterCrashOrManualActivation(t *testing.T) {
	activateB := func(s *testSite) {
		s.send(http.MethodPost, "/v1/databases/DB1/activate", api.ActivateRequest{Copy: "b"})
	}
	for name, leave := range map[string]func(*testSite){
		"after a crash":                          func(s *testSite) { s.failOver() },
		"after an administrator's switch":        func(s *testSite) { activateB(s); s.shutDown("a") },
		"if an administrator keeps them":         func(s *testSite) { s.shutDown("a"); activateB(s) },
		"after a crash that follows a reboot":    func(s *testSite) { s.hostOp("a", ops.Shutdown); s.boot("a"); s.failOver() },
		"after an administrator ends their wait": func(s *testSite) { s.hostOp("a", ops.Shutdown); activateB(s) },
	} {
		t.Run(name, func(t *testing.T) {
			runOnSite(t, func(s *testSite) {
				leave(s)
				s.boot("a")
				s.hostOp("a", ops.Failback)

				s.expectActive("b")
				if st := s.status(); st.Health != "healthy" {
					s.t.Errorf("got problems %q", st.Reasons)
				}
			})
		})
	}
}

func TestRebootObeysSuspensions(t *testing.T) {
	change := func(s *testSite, op ops.Op, copies []tables.Copy) {
		s.Must(command.KindDatabase, command.DatabaseChange{Op: op, Name: "DB1", Copies: copies})
	}

	for _, copies := range [][]tables.Copy{nil, {{Name: "a"}, {Name: "b"}}} {
		runOnSite(t, func(s *testSite) {
			change(s, ops.SuspendActivation, copies)
			s.shutDown("a")
			s.expectActive("a")
		})

		runOnSite(t, func(s *testSite) {
			s.shutDown("a")
			change(s, ops.SuspendActivation, copies)
			s.boot("a")
			s.hostOp("a", ops.Failback)
			s.expectActive("b")
			s.expectProblem("have not failed back to m1 since it shut down: Automatic activation is suspended.")

			change(s, ops.ResumeActivation, copies)
			s.hostOp("a", ops.Failback)
			s.expectActive("a")
		})
	}
}

func TestUnattendedSwitchoverYieldsToALaterCommand(t *testing.T) {
	runOnSite(t, func(s *testSite) {
		d := s.database()
		handover := command.Activate{Database: "DB1", Copy: "b", From: "a", Activation: d.Activation, IsHandover: true}
		s.Must(command.KindDatabase, command.DatabaseChange{Op: ops.SuspendActivation, Name: "DB1"})
		if result, err := s.Propose(t.Context(), command.KindActivate, handover); err != nil || result.Rejected == nil {
			t.Errorf("the handover was not rejected: %v", err)
		}
	})

	runOnSite(t, func(s *testSite) {
		s.shutDown("a")
		s.boot("a")
		d := s.database()
		failback := command.Activate{Database: "DB1", Copy: "a", From: "b", Activation: d.Activation, IsReturn: true}
		s.send(http.MethodPost, "/v1/databases/DB1/activate", api.ActivateRequest{Copy: "b"})

		c := &call{Server: newServer(s.Boundary), ctx: t.Context(), req: &api.ChangeRequest{}}
		defer c.closeView()
		if err := c.prepareSwitchover(failback, urgency{isUnattended: true}); err == nil || !strings.Contains(err.Error(), targetIneligible) {
			t.Errorf("got %v, want the canceled failback to be refused", err)
		}
	})
}

// racingProposer calls beforeActivate just before it proposes an activation.
type racingProposer struct {
	*admintest.Boundary
	beforeActivate func()
}

func (p racingProposer) Propose(ctx context.Context, kind command.Kind, body any) (command.Result, error) {
	if kind == command.KindActivate {
		p.beforeActivate()
	}
	return p.Boundary.Propose(ctx, kind, body)
}

func TestFailbackYieldsToACommandThatCommitsFirst(t *testing.T) {
	for name, race := range map[string]func(*testSite){
		"suspension": func(s *testSite) {
			s.Must(command.KindDatabase, command.DatabaseChange{Op: ops.SuspendActivation, Name: "DB1"})
		},
		"cancellation": func(s *testSite) {
			s.Must(command.KindActivate, command.Activate{Database: "DB1", Copy: "b", From: "b", Activation: s.database().Activation})
		},
	} {
		t.Run(name, func(t *testing.T) {
			runOnSite(t, func(s *testSite) {
				s.shutDown("a")
				s.boot("a")
				server := newServer(s.Boundary)
				server.Proposer = racingProposer{s.Boundary, func() { race(s) }}
				s.handler = server.API()

				s.hostOp("a", ops.Failback)
				s.expectActive("b")
			})
		})
	}
}

func TestFailbackAbortsIfItsServerShutsDownAgain(t *testing.T) {
	runOnSite(t, func(s *testSite) {
		s.shutDown("a")
		s.boot("a")
		time.AfterFunc(time.Second/2, func() {
			s.Must(command.KindDatabase, command.DatabaseChange{Op: ops.Shutdown, Name: "DB1", Copies: []tables.Copy{{Name: "a"}}})
		})

		s.hostOp("a", ops.Failback)
		s.expectActive("b")
	})
}

func TestFailbackWaitsUntilTheServerHasStayedUp(t *testing.T) {
	runOnSite(t, func(s *testSite) {
		s.shutDown("a")
		s.hostOp("a", ops.Boot)
		s.runHealthy(time.Minute)
		s.hostOp("a", ops.Failback)
		s.expectProblem("m1 has just booted")
	})
}

func TestFailedFailbackClosesSessionsOnlyThreeTimes(t *testing.T) {
	runOnSite(t, func(s *testSite) {
		s.shutDown("a")
		s.boot("a")

		s.failedIn, s.closings = ops.Switchover, 0
		for minute := range 3 * 60 {
			s.hostOp("a", ops.Failback)
			s.runHealthy(time.Minute)
			if minute == 5 && s.closings != 1 {
				t.Errorf("sessions were closed %d times in the first few minutes, want 1", s.closings)
			}
		}

		if s.closings != 3 {
			t.Errorf("sessions were closed %d times, want 3", s.closings)
		}
		s.expectProblem("3 attempts have failed: some mailboxes failed to sync")
	})
}

func TestFailbackThatFailsBeforeClosingSessionsIsRetried(t *testing.T) {
	runOnSite(t, func(s *testSite) {
		s.shutDown("a")
		s.boot("a")

		s.failedIn = ops.CatchUp
		for range 5 {
			s.hostOp("a", ops.Failback)
			s.runHealthy(time.Minute)
		}

		s.failedIn = ""
		s.hostOp("a", ops.Failback)
		s.expectActive("a")
	})
}

func TestBootCancelsAnUnfinishedHandover(t *testing.T) {
	runOnSite(t, func(s *testSite) {
		s.hostOp("a", ops.Shutdown)
		s.Must(command.KindDatabase, command.DatabaseChange{Op: ops.Switchover, Name: "DB1", Wait: mail.DurationOf(time.Minute)})

		s.hostOp("a", ops.Boot)
		if s.database().SwitchoverDeadline != 0 {
			t.Error("the boot did not clear the switchover deadline")
		}
	})
}

func TestSwitchoverToImpairedServerWarns(t *testing.T) {
	runOnSite(t, func(s *testSite) {
		s.ReportServer("b", admintest.HealthyServer(api.FindingUserReplication))
		reply := s.send(http.MethodPost, "/v1/databases/DB1/activate", api.ActivateRequest{Copy: "b"}).Body.String()
		if !strings.Contains(reply, "passwords may be out of date") {
			t.Errorf("got response %s", reply)
		}
	})
}
