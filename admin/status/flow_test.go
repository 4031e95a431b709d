package status

import (
	"fmt"
	"reflect"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/internal/mail"
)

func TestFlow(t *testing.T) {
	b := admintest.New(t)
	report := func(m mail.MemberID, accepting float64, out ...api.Outflow) {
		if b.Reported == nil {
			b.Reported = map[mail.MemberID]api.MemberReport{}
		}
		b.Reported[m] = api.MemberReport{AcceptRate: accepting, Out: out}
	}
	db1 := func(rate float64, state, note string) api.Outflow {
		return api.Outflow{Queue: "db/DB1", Rate: rate, State: api.FlowState(state), Waiting: 3, Note: note}
	}
	mx := api.Outflow{Queue: "relay/mx:", Rate: 0.25}
	idle := []api.Outflow{{Queue: "db/DB1", State: api.FlowUp}}
	for _, tt := range []struct {
		name string
		do   func()
		want []api.Outflow
	}{
		{"no mail", func() {}, idle},
		{"no mail, and an old failure", func() { report(1, 0, db1(0, "down", "refused")) }, idle},
		{"waiting mail", func() { b.AcceptSamples(); report(1, 0) }, []api.Outflow{db1(0, "up", "")}},
		{"deliveries of two members", func() { report(1, 20.04, db1(1.5, "", ""), mx); report(2, 0, db1(2, "", "")) },
			[]api.Outflow{db1(3.5, "up", ""), {Queue: "relay/mx:", Rate: 0.3, State: "up"}}},
		{"one of them fails", func() { report(1, 0, db1(0, "down", "refused")) }, []api.Outflow{db1(2, "slow", "refused")}},
		{"both fail", func() { report(2, 0, db1(0, "down", "refused")) }, []api.Outflow{db1(0, "down", "refused")}},
		{"the server defers all mail", func() { report(1, 0, db1(0, "slow", "450 later")); report(2, 0) }, []api.Outflow{db1(0, "slow", "450 later")}},
		{"its health check fails", func() { report(1, 0); b.SetHealth("DB1", "a", false) }, []api.Outflow{db1(0, "down", "connection refused")}},
		{"healthy again", func() { b.SetHealth("DB1", "a", true) }, []api.Outflow{db1(0, "up", "")}},
		{"mail is sent again", func() {
			b.Must(command.KindRequestAdd, command.RequestAdd{Database: "DB1", Start: admintest.Start})
			report(1, 0, api.Outflow{Queue: "resubmit/DB1", Rate: 700})
		}, []api.Outflow{db1(0, "up", ""), {Queue: "resubmit/DB1", Rate: 700, State: "resubmitting", Note: "request 1"}}},
		{"suspended", func() { report(1, 0); b.Must(command.KindQueue, command.QueueChange{Key: "db/DB1", Suspend: true}) }, []api.Outflow{db1(0, "suspended", "")}},
		{"resumed without a quorum", func() { b.Must(command.KindQueue, command.QueueChange{Key: "db/DB1"}); b.Member.Leader = 0 }, []api.Outflow{db1(0, "waiting", "")}},
	} {
		tt.do()
		if got := currentStatus(t, b).Flow.Out; !reflect.DeepEqual(got, tt.want) {
			t.Errorf("%s: %+v, want %+v", tt.name, got, tt.want)
		}
	}
}

func TestFlowOfMembers(t *testing.T) {
	b := admintest.New(t)
	b.Reported = map[mail.MemberID]api.MemberReport{1: {AcceptRate: 20.04}, 2: {Refusal: &api.Check{Name: api.CheckDisk, Reason: "full"}}}
	b.Member.DiskFree, b.Member.DiskTotal, b.Member.Sessions = 5, 7, 3
	b.Must(command.KindMemberDown, command.MemberChange{Member: admintest.M3, Term: 1})
	st := currentStatus(t, b)
	want := []api.Inflow{{Member: "m1", Rate: 20, State: "up"}, {Member: "m2", State: "stopped"}, {Member: "m3", State: "down"}}
	if !reflect.DeepEqual(st.Flow.In, want) {
		t.Errorf("%+v, want %+v", st.Flow.In, want)
	}
	if m := st.Members[0]; m.DiskFree != 5 || m.DiskTotal != 7 || m.Sessions != 3 {
		t.Errorf("the member has %d of %d bytes free and %d sessions, want 5 of 7 and 3", m.DiskFree, m.DiskTotal, m.Sessions)
	}
}

func TestFlowIsLimitedToImportantDestinations(t *testing.T) {
	list := []api.Outflow{{Queue: "db/DB1"}, {Queue: "resubmit/DB1"}}
	for i := range 2 * api.MaxFlowQueues {
		list = append(list, api.Outflow{Queue: mail.QueueRelay.Key(fmt.Sprintf("smtp://host%03d", i)), Rate: float64(i)})
	}
	got := limitOutflows(list)
	if len(got) != api.MaxFlowQueues || got[0].Queue != "db/DB1" || got[1].Rate != api.MaxFlowQueues+2 || got[len(got)-1].Queue != "resubmit/DB1" {
		t.Errorf("%d destinations: %+v", len(got), got)
	}
}

func TestStoppedMailHasTheEarliestKnownTime(t *testing.T) {
	j := &evaluator{Status: &api.Status{Databases: make([]api.Database, 1)}}
	for _, since := range []mail.Time{9, 5, unknownStartTime, 7} {
		j.problems = append(j.problems, problem{stoppedDatabases: []string{"DB1"}, stoppedSince: since})
	}
	j.setStoppedDeliveryAnswers()

	if got := j.problems[0].delivery.Since; got != 5 {
		t.Errorf("got delivery stop time %d, want 5", got)
	}
}
