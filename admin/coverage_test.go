package admin

import (
	"testing"
	"time"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

func TestCoverageAgreesWithADryRunOfEachActivation(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	b.Must(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB1", Copies: []tables.Copy{{Name: "b", Addr: "lmtp://127.0.0.1:25"}, {Name: "c", Addr: "lmtp://127.0.0.1:26"}}})
	deliver := func(n byte) {
		b.Report(b.Accept(n, "ann@client.test", 1000, "bob@example.test"), mail.Outcome{Result: mail.Delivered, Copy: "a", Activation: 1})
	}
	deliver(1)
	b.Pass(3 * time.Hour)
	b.Must(command.KindDatabase, command.DatabaseChange{Op: "report", Name: "DB1", Copies: []tables.Copy{{Name: "b", DataThrough: b.Now}}})
	deliver(2)
	b.Pass(time.Hour)

	compare := func(when string) {
		t.Helper()
		list := get[api.CoverageList](t, c, "/v1/safetynet")
		if len(list.Items) != 1 || len(list.Items[0].Missing) != 2 || list.Counting {
			t.Fatalf("%s: %+v", when, list)
		}
		for _, m := range list.Items[0].Missing {
			a := post[api.Activation](t, c, "/v1/databases/DB1/activate", nil, api.ActivateRequest{Copy: m.Copy, DryRun: true})
			if m.Start != a.Start || m.Deliveries != a.Plan.Sent || m.Bytes != a.Plan.Bytes {
				t.Errorf("%s, copy %s: %d deliveries with %d bytes since %s; the dry run sends %d with %d bytes since %s",
					when, m.Copy, m.Deliveries, m.Bytes, m.Start, a.Plan.Sent, a.Plan.Bytes, a.Start)
			}
		}
	}
	compare("before an activation")
	list := get[api.CoverageList](t, c, "/v1/safetynet").Items[0]
	if list.Deliveries != 2 || len(list.Hours) != 5 || list.Hours[0].Deliveries != 1 || list.Hours[1].Deliveries != 0 {
		t.Errorf("deliveries by hour: %+v", list)
	}
	b.Must(command.KindActivate, command.Activate{Database: "DB1", Copy: "c", From: "a", Activation: 1})
	compare("while the mail for another copy is not sent yet")
}

func TestCoverageReportsCountingInProgress(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	b.Coverage().Reset()
	if list := get[api.CoverageList](t, c, "/v1/safetynet"); !list.Counting || len(list.Items) != 0 {
		t.Errorf("%+v", list)
	}
}
