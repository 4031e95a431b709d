package admin

import (
	"errors"
	"net/http"
	"slices"
	"strings"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Removing a dead member can lose mail, so the administrator has to confirm it.
func TestRemovingDeadMemberNeedsConfirmation(t *testing.T) {
	b := admintest.New(t)
	var ids []mail.ID
	for n := range byte(3) {
		id := b.Accept(n+1, "a@client.test", 100, "bob@example.test")
		ids = append(ids, id)
		b.MissingContentMessages = append(b.MissingContentMessages, api.MissingContent{ID: id, Size: 100, Sender: "a@client.test", Active: true})
	}
	c := newClient(t, b)
	remove := func(o api.MemberRequest) (ch api.Change, err error) {
		o.Dead = true
		err = c.Post(t.Context(), "/v1/members/m3/remove", nil, o, &ch)
		return ch, err
	}
	status := func(err error) int {
		p := new(api.Problem)
		errors.As(err, &p)
		return p.Status
	}
	lost := func() (n int) {
		v := b.View()
		defer v.Close()
		for range v.Lost(mail.ID{}) {
			n++
		}
		return n
	}
	if _, err := remove(api.MemberRequest{Confirm: "m3"}); status(err) != http.StatusConflict || !strings.Contains(err.Error(), "m3 may still be delivering mail") {
		t.Errorf("member that is up: %v", err)
	}
	b.Must(command.KindMemberDown, command.MemberChange{Member: admintest.M3, Term: 1})
	b.Must(command.KindTakeover, command.MemberChange{Member: admintest.M3, Rows: 10})
	var ch api.Change
	if err := c.Post(t.Context(), "/v1/members/m3/remove", nil, api.MemberRequest{}, &ch); status(err) != http.StatusForbidden {
		t.Errorf("member that is down, without dead: %v", err)
	}
	for _, consent := range []string{"", "m2"} {
		if _, err := remove(api.MemberRequest{Confirm: consent}); status(err) != http.StatusForbidden || !strings.Contains(err.Error(), "3 messages (300 bytes)") || !strings.Contains(err.Error(), "--confirm m3") {
			t.Errorf("confirmation %q: %v", consent, err)
		}
	}
	ch, err := remove(api.MemberRequest{DryRun: true})
	if err != nil || ch.Count != 4 || len(ch.Warnings) < 2 || lost() != 0 {
		t.Errorf("dry run: %v, %+v", err, ch)
	}
	for _, id := range ids {
		if !slices.ContainsFunc(ch.Items, func(i api.ChangeItem) bool {
			return i.Kind == "message" && i.Name == id.String() && i.Action == "give-up"
		}) {
			t.Errorf("%s is not listed", id)
		}
	}
	if ch, err = remove(api.MemberRequest{Confirm: "M3"}); err != nil || ch.Count != 4 || lost() != 3 {
		t.Errorf("with confirmation: %v, %+v, %d marked as lost", err, ch, lost())
	}
	v := b.View()
	defer v.Close()
	if f, ok := v.FormerMember(admintest.M3); !ok || f.Cause != tables.CauseRemoved {
		t.Errorf("got former member %+v", f)
	}
}

// While one of three members is down, a change to another mustn't stop mail
// flow or the cluster.
func TestChangesThatStopTheBoundaryAreRejected(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	do := func(op string, o api.MemberRequest) string {
		o.DryRun = true
		var ch api.Change
		if err := c.Post(t.Context(), "/v1/members/m2/"+op, nil, o, &ch); err != nil {
			return err.Error()
		}
		return ""
	}
	for _, o := range []struct {
		op string
		api.MemberRequest
	}{{"drain", api.MemberRequest{}}, {"remove", api.MemberRequest{}}} {
		if err := do(o.op, o.MemberRequest); err != "" {
			t.Errorf("%s while all are up: %s", o.op, err)
		}
	}
	b.Must(command.KindMemberDown, command.MemberChange{Member: admintest.M3, Term: 1})
	for _, o := range []struct {
		op, want string
		api.MemberRequest
	}{
		{"drain", "all mail would be deferred with 451", api.MemberRequest{}},
		{"remove", "all mail would be deferred with 451", api.MemberRequest{}},
		{"drain", "", api.MemberRequest{Now: true}},
	} {
		if err := do(o.op, o.MemberRequest); (err == "") != (o.want == "") || !strings.Contains(err, o.want) {
			t.Errorf("%s %+v with m3 down: %q, want %q", o.op, o.MemberRequest, err, o.want)
		}
	}
}

// An attacker can remove the stolen member or client first, and an operator may
// not notice the theft until after the removal.
func TestTheftCanBeReportedAfterRemoval(t *testing.T) {
	for path, wantStolen := range map[string]string{"/v1/members/m3/remove": "m3", "/v1/clients/gone/remove": ""} {
		b := admintest.New(t)
		b.Must(command.KindMemberRemove, command.MemberRemove{Member: admintest.M3, SkipDrain: true})
		c := newClient(t, b)
		if err := c.Post(t.Context(), path, nil, api.ChangeRequest{}, new(api.Change)); err == nil {
			t.Errorf("%s succeeded without reporting a theft", path)
		}
		if err := c.Post(t.Context(), path, nil, api.ClientRequest{Compromised: true}, new(api.Change)); err != nil {
			t.Fatalf("%s: %v", path, err)
		}
		v := b.View()
		if tokens := slices.Collect(v.Tokens()); len(tokens) > 0 {
			t.Errorf("%s left %d tokens, want 0", path, len(tokens))
		}
		v.Close()
		if got := newServer(b).Status(t.Context()).Boundary.CompromisedMember; got != wantStolen {
			t.Errorf("%s: the status names %q as stolen, want %q", path, got, wantStolen)
		}
	}
}

// A shard of four or five voters stores each message on three of them.
func TestStoppingMemberMustLeaveEnoughHolders(t *testing.T) {
	for _, tt := range []struct {
		name, op  string
		voters    int
		full      []mail.MemberID
		draining  []mail.MemberID
		isRefused bool
	}{
		{name: "two of five are full", op: "drain", voters: 5, full: []mail.MemberID{3, 4}, isRefused: true},
		{name: "one of five is full", op: "drain", voters: 5, full: []mail.MemberID{3}},
		{name: "draining members can still store mail", op: "drain", voters: 5, draining: []mail.MemberID{3, 4}},
		{name: "one of four is full", op: "drain", voters: 4, full: []mail.MemberID{3}, isRefused: true},
		{name: "removal lowers the majority", op: "remove", voters: 4, full: []mail.MemberID{3}},
		{name: "removal doesn't lower the majority", op: "remove", voters: 5, full: []mail.MemberID{3, 4}, isRefused: true},
	} {
		b := admintest.NewTopology(t, slices.Repeat([]int{1}, tt.voters)...)
		b.Reported = map[mail.MemberID]api.MemberReport{}
		for _, id := range tt.full {
			b.Reported[id] = api.MemberReport{Refusal: &api.Check{Name: api.CheckDisk}}
		}
		for _, id := range tt.draining {
			b.Must(command.KindDrain, command.Drain{Member: id})
		}

		var req api.MemberRequest
		req.DryRun = true
		err := newClient(t, b).Post(t.Context(), "/v1/members/m2/"+tt.op, nil, req, new(api.Change))
		if (err != nil) != tt.isRefused || err != nil && !strings.Contains(err.Error(), "deferred with 451") {
			t.Errorf("%s: got %v, want rejection: %t", tt.name, err, tt.isRefused)
		}
	}
}
