package leader

import (
	"testing"

	"mailraft/admin/admintest"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

func TestOnlyThePreviousServerIsExpendable(t *testing.T) {
	const hostA, hostB = "lmtp://a.example.test:24", "lmtp://b.example.test:24"
	automatic := tables.Request{Database: "DB1", Activation: 2}
	for _, c := range []struct {
		name         string
		request      tables.Request
		activeMember mail.MemberID
		unresponsive []mail.MemberID
		want         mail.MemberID
	}{
		{name: "failover", request: automatic, activeMember: admintest.M2, want: admintest.M1},
		{name: "manual request", request: tables.Request{Database: "DB1"}, activeMember: admintest.M2},
		{name: "both copies on one host", request: automatic, activeMember: admintest.M1},
		{name: "needed for the quorum", request: automatic, activeMember: admintest.M2, unresponsive: []mail.MemberID{admintest.M3}},
	} {
		b := admintest.NewSite(t)
		b.Must(command.KindDatabase, command.DatabaseChange{
			Op: ops.Put, Name: "DB1", Copies: []tables.Copy{{Name: "a", Addr: hostA}, {Name: "b", Addr: hostB}},
		})
		for name, member := range map[string]mail.MemberID{"a": admintest.M1, "b": c.activeMember} {
			b.Must(command.KindServer, command.ServerReport{Database: "DB1", Copy: name, Member: member, Report: admintest.HealthyServer()})
		}
		b.Must(command.KindActivate, command.Activate{Database: "DB1", Copy: "b", From: "a", Activation: 1})

		v := b.View()
		if got := findExpendable(v.Tables, &c.request, c.unresponsive); got != c.want {
			t.Errorf("%s: got member %d, want %d", c.name, got, c.want)
		}
		v.Close()
	}
}
