package admin

import (
	"testing"
	"time"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

const hostOfA, hostOfB = "/v1/mailbox-hosts/127.0.0.1/", "/v1/mailbox-hosts/b.example.test/"

var byHost = api.HostOrder{Shutdown: true}

func TestShutdownHandsUsersOverForGood(t *testing.T) {
	for _, failed := range [][]api.FailedMailbox{nil, {{Mailbox: "anna@example.test"}}} {
		_, c := newPair(t)
		if failed != nil {
			post[api.Change](t, c, reportPath, nil, api.CopyReport{Failed: failed, RunState: api.RunState{Prepares: true}})
		}
		if err := switchWithService(t, c, hostOfA+"vacate", byHost, failed...); err != nil {
			t.Fatal(err)
		}

		post[api.Change](t, c, hostOfA+"resume", nil, byHost)
		if d := get[api.One[api.Database]](t, c, "/v1/databases/DB1").Item; d.Active != "b" || d.FindCopy("a").Suspended != nil {
			t.Errorf("with the failures %v, the database after the boot is %+v", failed, d)
		}
	}
}

func TestShutdownClosesAServerThatNeverCatchesUp(t *testing.T) {
	if testing.Short() {
		t.Skip("the catch-up takes real time")
	}
	t.Parallel()

	_, c := newPair(t)
	result := make(chan error, 1)
	go func() { result <- c.Post(t.Context(), hostOfA+"vacate", nil, byHost, new(any)) }()
	for rolesOf(t, c).Switchover == 0 && len(result) == 0 {
		time.Sleep(100 * time.Millisecond)
	}

	run := api.RunState{Prepares: true, Switchover: rolesOf(t, c).Switchover}
	post[api.Change](t, c, reportPath, nil, api.CopyReport{RunState: run})
	if err := <-result; err != nil {
		t.Fatal(err)
	}
	if got := rolesOf(t, c).Active; got != "b" {
		t.Errorf("copy %s is active, want b", got)
	}
}

func TestShutdownMovesUsersOnlyToAReadyAndCurrentCopy(t *testing.T) {
	for name, cause := range map[string]func(*admintest.Boundary, *api.Client){
		"dead":          func(b *admintest.Boundary, _ *api.Client) { b.SetHealth("DB1", "b", false) },
		"shutting down": func(_ *admintest.Boundary, c *api.Client) { post[api.Change](t, c, hostOfB+"vacate", nil, byHost) },
		"not reported":  func(b *admintest.Boundary, _ *api.Client) { b.Pass(40 * time.Second) },
		"behind": func(b *admintest.Boundary, c *api.Client) {
			through := at(b.Now)
			b.Pass(2 * handoverLagMax)
			post[api.Change](t, c, reportPath, nil, api.CopyReport{DataThrough: through, RunState: api.RunState{Prepares: true}})
		},
		"without users": func(b *admintest.Boundary, _ *api.Client) {
			b.ReportServer("b", api.ServerReport{Users: api.UsersFailed})
		},
		"suspended": func(b *admintest.Boundary, _ *api.Client) {
			b.Must(command.KindDatabase, command.DatabaseChange{Op: ops.SuspendActivation, Name: "DB1"})
		},
	} {
		b, c := newPair(t)
		cause(b, c)
		post[api.Change](t, c, hostOfA+"vacate", nil, byHost)
		if got := rolesOf(t, c); got.Active != "a" || got.Switchover != 0 {
			t.Errorf("%s: the roles are %+v", name, got)
		}
	}
}

func TestBootCancelsAnUnfinishedHandover(t *testing.T) {
	b, c := newPair(t)
	suspend := command.DatabaseChange{Op: ops.SuspendActivation, Name: "DB1", Copies: []tables.Copy{{Name: "a"}}}
	suspend.Vacate, suspend.Shutdown = true, true
	b.Must(command.KindDatabase, suspend)
	b.Must(command.KindDatabase, command.DatabaseChange{Op: ops.Switchover, Name: "DB1", Wait: mail.DurationOf(time.Minute)})

	post[api.Change](t, c, hostOfA+"resume", nil, byHost)
	if got := rolesOf(t, c); got.Switchover != 0 {
		t.Errorf("users still wait: %+v", got)
	}
}

func TestBootKeepsTheSuspensionOfAnAdministrator(t *testing.T) {
	type request struct {
		path  string
		order any
	}
	shutDown := request{path: hostOfB + "vacate", order: byHost}
	vacate := request{path: hostOfB + "vacate", order: api.HostOrder{}}
	suspend := request{
		path:  "/v1/databases",
		order: api.DatabaseOrder{Op: ops.SuspendActivation, Name: "DB1", Copies: []tables.Copy{{Name: "b"}}},
	}

	for _, requests := range [][]request{{vacate, shutDown}, {shutDown, vacate}, {suspend, shutDown}, {shutDown, suspend}} {
		_, c := newPair(t)
		for _, r := range requests {
			post[api.Change](t, c, r.path, nil, r.order)
		}

		post[api.Change](t, c, hostOfB+"resume", nil, byHost)
		if d := get[api.One[api.Database]](t, c, "/v1/databases/DB1").Item; d.FindCopy("b").Suspended == nil {
			t.Errorf("the boot has ended the suspension after %+v", requests)
		}
	}
}
