package admin

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// newPair returns a cluster with two healthy copies, a and b, whose replication
// service prepares switchovers.
func newPair(t *testing.T) (*admintest.Boundary, *api.Client) {
	b := admintest.New(t)
	c := newClient(t, b)
	addCopy(b, tables.Copy{Name: "b"})
	b.SetHealth("DB1", "a", true)
	b.SetHealth("DB1", "b", true)
	post[api.Change](t, c, reportPath, nil, api.CopyReport{DataThrough: at(b.Now), SupportsSwitchover: true})
	return b, c
}

func rolesOf(t *testing.T, c *api.Client) api.Roles {
	t.Helper()
	roles := get[api.Roles](t, c, "/v1/databases/DB1/roles")
	roles.LogTime = 0
	return roles
}

// startSwitchover requests a switchover of DB1 and returns once it's waiting
// for the final sync.
func startSwitchover(t *testing.T, c *api.Client, path string, order any) <-chan error {
	result := make(chan error, 1)
	go func() { result <- c.Post(t.Context(), path, nil, order, new(any)) }()
	for rolesOf(t, c).Switchover == 0 {
		if deadline := rolesOf(t, c).CatchUp; deadline != 0 {
			post[api.Change](t, c, reportPath, nil, api.CopyReport{SupportsSwitchover: true, CatchUp: deadline})
		}
		select {
		case err := <-result:
			t.Fatalf("the activation did not wait for the replication service: %v", err)
		case <-time.After(time.Millisecond):
		}
	}
	return result
}

// switchWithService requests a switchover, responds as the replication service
// with the given failures, and returns the result.
func switchWithService(t *testing.T, c *api.Client, path string, order any, failed ...api.FailedMailbox) error {
	result := startSwitchover(t, c, path, order)
	run := api.RunState{SupportsSwitchover: true, Switchover: rolesOf(t, c).Switchover}
	post[api.Change](t, c, reportPath, nil, api.CopyReport{Failed: failed, RunState: run})
	return <-result
}

func TestSwitchoverWaitsForFinalSync(t *testing.T) {
	_, c := newPair(t)
	if err := switchWithService(t, c, "/v1/databases/DB1/activate", api.ActivateRequest{Copy: "b"}); err != nil {
		t.Fatal(err)
	}
	if got, want := rolesOf(t, c), (api.Roles{Active: "b", Activation: 2}); got != want {
		t.Errorf("roles %+v, want %+v", got, want)
	}
	if err := switchWithService(t, c, "/v1/mailbox-hosts/b.example.test/vacate", api.HostRequest{}); err != nil {
		t.Fatal(err)
	}
}

func TestUsersReturnIfFinalSyncFails(t *testing.T) {
	_, c := newPair(t)
	err := switchWithService(t, c, "/v1/databases/DB1/activate", api.ActivateRequest{Copy: "b"}, api.FailedMailbox{Mailbox: "anna"})
	if p := (*api.Problem)(nil); !errors.As(err, &p) || !p.Forceable || !strings.Contains(p.Text, "anna") {
		t.Errorf("got %v, want a problem that names the mailbox and can be forced", err)
	}
	if got, want := rolesOf(t, c), (api.Roles{Active: "a", Activation: 1}); got != want {
		t.Errorf("roles %+v, want %+v", got, want)
	}
}

func TestFailedCatchUpLeavesCopyOpen(t *testing.T) {
	_, c := newPair(t)
	result := make(chan error, 1)
	go func() {
		result <- c.Post(t.Context(), "/v1/databases/DB1/activate", nil, api.ActivateRequest{Copy: "b"}, new(any))
	}()
	for rolesOf(t, c).CatchUp == 0 {
		time.Sleep(time.Millisecond)
	}
	if rolesOf(t, c).Switchover != 0 {
		t.Error("users were locked out during the catch-up")
	}

	run := api.RunState{SupportsSwitchover: true, CatchUp: rolesOf(t, c).CatchUp}
	post[api.Change](t, c, reportPath, nil, api.CopyReport{Failed: []api.FailedMailbox{{Mailbox: "anna"}}, RunState: run})
	if err := <-result; err == nil || !strings.Contains(err.Error(), "anna") {
		t.Errorf("got %v, want a problem that names the mailbox", err)
	}
	if got, want := rolesOf(t, c), (api.Roles{Active: "a", Activation: 1}); got != want {
		t.Errorf("roles %+v, want %+v", got, want)
	}
}

func TestForcedSwitchoverToleratesFailedFinalSync(t *testing.T) {
	_, c := newPair(t)
	order := api.ActivateRequest{Copy: "b", Force: true}
	if err := switchWithService(t, c, "/v1/databases/DB1/activate", order, api.FailedMailbox{Mailbox: "anna"}); err != nil {
		t.Fatal(err)
	}
	if got, want := rolesOf(t, c), (api.Roles{Active: "b", Activation: 2}); got != want {
		t.Errorf("roles %+v, want %+v", got, want)
	}
}

func TestSwitchoverStopsWaitingForADeadServer(t *testing.T) {
	b, c := newPair(t)
	result := startSwitchover(t, c, "/v1/databases/DB1/activate", api.ActivateRequest{Copy: "b"})
	b.SetHealth("DB1", "a", false)
	if err := <-result; err == nil || !strings.Contains(err.Error(), "stopped responding") {
		t.Errorf("got %v", err)
	}
}

// "--away-from" switches DB1 and then DB2. While it's waiting for DB1, another
// administrator switches DB2.
func TestOutdatedActivationLeavesCopyOpen(t *testing.T) {
	b, c := newPair(t)
	b.Pass(forcedTimeout) // a forced activation doesn't wait for a service that has stopped reporting
	post[api.Activation](t, c, "/v1/databases/DB1/activate", nil, api.ActivateRequest{Copy: "b", Force: true})
	copies := []tables.Copy{{Name: "b", Addr: "lmtp://b.example.test:24"}, {Name: "a", Addr: "lmtp://a.example.test:24"}}
	b.Must(command.KindDatabase, command.DatabaseChange{Op: ops.Put, Name: "DB2", Copies: copies})
	b.SetHealth("DB2", "a", true)
	b.SetHealth("DB2", "b", true)
	run := api.RunState{SupportsSwitchover: true}
	post[api.Change](t, c, "/v1/databases/DB2/report", nil, api.CopyReport{DataThrough: at(b.Now), RunState: run})
	b.Pass(forcedTimeout)
	result := startSwitchover(t, c, "/v1/mailbox-hosts/b.example.test/vacate", api.HostRequest{})
	post[api.Activation](t, c, "/v1/databases/DB2/activate", nil, api.ActivateRequest{Copy: "a", Force: true})
	run.Switchover = rolesOf(t, c).Switchover
	post[api.Change](t, c, reportPath, nil, api.CopyReport{RunState: run})
	<-result
	if roles := get[api.Roles](t, c, "/v1/databases/DB2/roles"); roles.Switchover != 0 {
		t.Errorf("DB2's users are still locked out after the command returned: %+v", roles)
	}
}

func TestActivationDoesNotWaitForADeadServer(t *testing.T) {
	b, c := newPair(t)
	b.SetHealth("DB1", "a", false)
	post[api.Activation](t, c, "/v1/databases/DB1/activate", nil, api.ActivateRequest{Copy: "b"})
}

func TestEmptiedCopyIsActivatedAutomaticallyOnlyAfterItWasSeeded(t *testing.T) {
	b, c := newPair(t)
	b.SetHealth("DB1", "a", false)
	isAllowed := func(run api.RunState) bool {
		post[api.Change](t, c, reportPath, nil, api.CopyReport{RunState: run})
		entry, _ := command.Encode(command.KindActivate, command.Activate{Database: "DB1", Copy: "b", From: "a", Activation: 1, Auto: true, Term: 1})
		return b.Try([][]byte{entry})[0].Rejected == nil
	}
	if !isAllowed(api.RunState{Damage: api.RolledBack}) {
		t.Error("damaged mailboxes block a failover")
	}
	if replicationOf(t, c).LossFrom != 0 {
		t.Error("a rolled-back copy kept its data-through time")
	}
	if isAllowed(api.RunState{Damage: api.Emptied}) || isAllowed(api.RunState{Damage: api.RolledBack}) {
		t.Error("an emptied copy can be activated before it is seeded")
	}
	if !isAllowed(api.RunState{Damage: api.RolledBack, Seeded: true}) {
		t.Error("a seeded copy cannot be activated")
	}
}

func TestStatusShowsTheProgressOfSeeding(t *testing.T) {
	_, c := newPair(t)
	progress := api.Seeding{Mailboxes: 5, MailboxesDone: 3, Bytes: 8 << 30, BytesDone: 2 << 30, Remaining: 600_000}

	for state, run := range map[string]api.RunState{"is not seeded yet": {Damage: api.Emptied}, "are being seeded": {Seeded: true}} {
		run.Waiting, run.Seeding = 2, progress
		post[api.Change](t, c, reportPath, nil, api.CopyReport{RunState: run})

		want := state + "; 3 of 5 mailboxes done, 2.0 GiB of about 8.0 GiB, about 10m left"
		if got := fmt.Sprint(get[api.Status](t, c, "/v1/status")); !strings.Contains(got, want) {
			t.Errorf("the status lacks %q: %s", want, got)
		}
	}
}

func TestStatusAndQueuesShowMailHeldBySwitchover(t *testing.T) {
	const wait = 2 * time.Minute
	b, c := newPair(t)
	b.Accept(1, "anna@example.org", 100, "bob@example.test")
	b.Must(command.KindDatabase, command.DatabaseChange{Op: ops.Switchover, Name: "DB1", Wait: mail.Duration(wait.Milliseconds())})
	deadline := rolesOf(t, c).Switchover

	st := get[api.Status](t, c, "/v1/status")
	if !strings.Contains(st.Headline.Text, "switchover") {
		t.Errorf("headline does not mention the switchover: %s", st.Headline.Text)
	}
	if st.Answers.Delivered.Value == api.ValueOK {
		t.Errorf("the status says that mail is delivered: %+v", st.Answers.Delivered)
	}
	if got := st.Flow.Out[0].State; got != api.FlowWaiting {
		t.Errorf("got database flow %q, want %q", got, api.FlowWaiting)
	}
	if got := get[api.List[api.Queue]](t, c, "/v1/queues").Items[0].Switchover; got != deadline {
		t.Errorf("queue is held until %v, want %v", got, deadline)
	}

	b.Pass(wait + time.Second)
	if st := get[api.Status](t, c, "/v1/status"); strings.Contains(strings.Join(st.Reasons, " "), "switchover") {
		t.Errorf("switchover is still reported after its deadline: %q", st.Reasons)
	}
	if got := get[api.List[api.Queue]](t, c, "/v1/queues").Items[0].Switchover; got != 0 {
		t.Errorf("after the deadline, the queue is still held until %v", got)
	}
}

// A busy server never catches up while users are connected, which is exactly
// when the final sync needs its full timeout.
func TestForcedCatchUpDoesNotShortenFinalSync(t *testing.T) {
	runOnSite(t, func(s *testSite) {
		began := time.Now()
		request := httptest.NewRequest(http.MethodPost, "/v1/mailbox-hosts/127.0.0.1/vacate", strings.NewReader(`{"force":true}`))
		s.handler.ServeHTTP(httptest.NewRecorder(), request)

		if got, want := time.Since(began), forcedTimeout/2+forcedTimeout; got != want {
			t.Errorf("the service was given %s of virtual time, want %s", got, want)
		}
	})
}

// Whatever came before, maintenance on either server must leave users where they were.
func TestBackToOnlyUndoesAwayFrom(t *testing.T) {
	runOnSite(t, func(s *testSite) {
		other := map[string]string{"a": "b", "b": "a"}
		random := rand.New(rand.NewPCG(1, 1))
		for step := range 24 {
			if random.IntN(4) == 0 {
				s.send(http.MethodPost, "/v1/databases/DB1/activate", api.ActivateRequest{Copy: other[s.database().Active]})
				s.runHealthy(time.Minute)
			}

			before, host := s.database().Active, []string{"a", "b"}[random.IntN(2)]
			s.hostOp(host, ops.Vacate)
			s.expectActive(other[host])
			s.runHealthy(time.Minute)
			s.hostOp(host, ops.Return)
			s.runHealthy(time.Minute)
			if host == before { // returning isn't itself a move to undo
				s.hostOp(other[host], ops.Return)
			}
			if after := s.database().Active; after != before {
				s.t.Fatalf("step %d: maintenance on %s moved users from %s to %s", step, host, before, after)
			}
		}
	})
}

func TestBackToUndoesAFailover(t *testing.T) {
	runOnSite(t, func(s *testSite) {
		s.failOver()
		s.hostOp("a", ops.Vacate)
		s.boot("a")
		s.expectActive("b")
		s.hostOp("a", ops.Return)
		s.expectActive("a")
	})
}

func TestBackToWarnsIfUsersStayAway(t *testing.T) {
	runOnSite(t, func(s *testSite) {
		s.failOver()
		s.boot("a")
		s.shutDown("b")
		s.expectActive("a")
		s.boot("b")
		s.hostOp("b", ops.Failback)
		s.expectActive("b")

		for host, wantWarning := range map[string]bool{"127.0.0.1": true, "127.0.0.2": false} {
			text := s.send(http.MethodPost, "/v1/mailbox-hosts/"+host+"/return", api.HostRequest{}).Body.String()
			if strings.Contains(text, "no move to undo") != wantWarning {
				s.t.Errorf("back to %s: %s", host, text)
			}
		}
	})
}

func TestHealthyPairSwitchesOverWithoutWarnings(t *testing.T) {
	runOnSite(t, func(s *testSite) {
		reply := s.send(http.MethodPost, "/v1/databases/DB1/activate", api.ActivateRequest{Copy: "b"})
		if text := reply.Body.String(); reply.Code != http.StatusOK || strings.Contains(text, "warnings") {
			s.t.Errorf("got %d %s", reply.Code, text)
		}
	})
}

func TestUnseededCopyIsOnlyActivatedByForce(t *testing.T) {
	for _, isActiveDead := range []bool{false, true} {
		// Either condition rules out a final sync: a dead active copy, or a
		// service that doesn't support switchovers.
		b, c := newPair(t)
		post[api.Change](t, c, reportPath, nil, api.CopyReport{Damage: api.Emptied, SupportsSwitchover: isActiveDead})
		b.SetHealth("DB1", "a", !isActiveDead)

		const path = "/v1/databases/DB1/activate"
		for _, force := range []bool{false, true} {
			dryRun := api.ActivateRequest{Copy: "b", Force: force, DryRun: true}
			warnings := post[api.Activation](t, c, path, nil, dryRun).Warnings
			if asksForForce := strings.Contains(strings.Join(warnings, "\n"), "--copy b --force"); asksForForce == force {
				t.Errorf("dry run with force=%v: got warnings %q", force, warnings)
			}
		}

		err := c.Post(t.Context(), path, nil, api.ActivateRequest{Copy: "b"}, new(any))
		if problem, ok := errors.AsType[*api.Problem](err); !ok || !problem.Forceable || rolesOf(t, c).Active != "a" {
			t.Fatalf("got %v, want an error that requires force", err)
		}
		post[api.Activation](t, c, path, nil, api.ActivateRequest{Copy: "b", Force: true})
	}
}

// A standalone pair sends replication reports, but no server reports.
func TestStandalonePairReportsSilentReplication(t *testing.T) {
	for isService, want := range map[bool]string{true: "degraded", false: "healthy"} { // a periodic job may run hours apart
		b, c := newPair(t)
		b.Pass(time.Second)
		post[api.Change](t, c, reportPath, nil, api.CopyReport{DataThrough: at(b.Now), SupportsSwitchover: isService})
		for _, want := range []string{"healthy", want} {
			b.Pass(6 * time.Minute)
			b.SetHealth("DB1", "a", true)
			b.SetHealth("DB1", "b", true)
			if st := get[api.Status](t, c, "/v1/status"); st.Health != want {
				t.Errorf("service %v: got %s, want %s: %q", isService, st.Health, want, st.Reasons)
			}
		}
	}
}
