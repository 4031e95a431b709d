package admin

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/internal/mail"
)

// Topologies, listing each member's shard.
var (
	pair     = []int{1, 1, admintest.Witness}
	twoPairs = []int{1, 1, 2, 2, admintest.Witness}
)

func TestRemovalThatLeavesMailOnOneDiskNeedsConfirmation(t *testing.T) {
	const (
		refusal  = "To accept the risk, use --confirm"
		warning  = "warning: without m2, some mail would no longer be on two disks"
		tracking = "warning: removing the last member of shard 2 loses its tracking records"
	)
	addThird := func(b *admintest.Boundary) { b.Join(4, "m4") }
	drainShard := func(b *admintest.Boundary) {
		b.Must(command.KindDrain, command.Drain{Member: 3})
		b.Must(command.KindDrain, command.Drain{Member: 4})
	}
	for _, tt := range []struct {
		name, member string
		shape        []int
		do           func(*admintest.Boundary)
		order        api.MemberRequest
		want         string // substring of the error or a warning; if empty, the removal must succeed
	}{
		{name: "one of two", shape: pair, member: "m2", want: refusal},
		{name: "with consent", shape: pair, member: "m2", order: api.MemberRequest{Confirm: "m2"}, want: warning},
		{name: "at once", shape: pair, member: "m2", order: api.MemberRequest{Now: true}, want: refusal},
		{name: "stolen", shape: pair, member: "m2", order: api.MemberRequest{Compromised: true}, want: warning},
		{name: "dead", shape: pair, member: "m2", do: func(b *admintest.Boundary) { b.Fail(2) }, want: refusal},
		{name: "after a third has joined", shape: pair, member: "m2", do: addThird},
		{name: "before the third has the mail", shape: pair, member: "m2", order: api.MemberRequest{Now: true}, do: addThird, want: refusal},
		{name: "the last disk", shape: twoPairs, member: "m2", order: api.MemberRequest{Now: true, Confirm: "m2"}, want: "may be LOST",
			do: func(b *admintest.Boundary) { b.Must(command.KindMemberRemove, command.MemberRemove{Member: 1}) }},
		{name: "the witness", shape: pair, member: "w1"},
		{name: "one of three", shape: []int{1, 1, 1}, member: "m2"},
		{name: "the second of three", shape: []int{1, 1, 1, 2, 2}, member: "m2", want: refusal, do: func(b *admintest.Boundary) {
			b.Must(command.KindMemberRemove, command.MemberRemove{Member: 3})
		}},
		{name: "a stand-in during the outage", shape: twoPairs, member: "w1", want: refusal, do: func(b *admintest.Boundary) {
			b.Fail(4)
			b.AcceptOn(2, 3, 5)
		}},
		{name: "a drained shard with mail", shape: twoPairs, member: "m3", want: refusal, do: func(b *admintest.Boundary) {
			b.AcceptOn(2, 3, 4)
			drainShard(b)
		}},
		{name: "a drained shard without mail", shape: twoPairs, member: "m3", do: drainShard, want: tracking},
	} {
		t.Run(tt.name, func(t *testing.T) {
			b := admintest.NewTopology(t, tt.shape...)
			b.AcceptOn(1, 1, 2)
			if tt.do != nil {
				tt.do(b)
			}
			var change api.Change
			err := newClient(t, b).Post(t.Context(), "/v1/members/"+tt.member+"/remove", nil, tt.order, &change)
			if (err != nil) != (tt.want == refusal) {
				t.Fatalf("got error %v, want %q", err, tt.want)
			}
			if got := fmt.Sprint(err, " warning: ", strings.Join(change.Warnings, " warning: ")); !strings.Contains(got, tt.want) {
				t.Errorf("got %q, want %q", got, tt.want)
			}
		})
	}
}

func TestOneOfTwoIsReplacedOnlyAfterItHasStopped(t *testing.T) {
	b := admintest.NewTopology(t, pair...)
	b.AcceptOn(1, 1, 2)
	c := newClient(t, b)
	replace := func() error {
		return c.Post(t.Context(), "/v1/tokens", nil, api.TokenRequest{Replace: "m2"}, new(api.Token))
	}
	b.Reported = map[mail.MemberID]api.MemberReport{2: {}}
	if err := replace(); err == nil || !strings.Contains(err.Error(), "m2 is running") {
		t.Errorf("while m2 is responding: %v", err)
	}
	b.Reported = nil
	if err := replace(); err != nil {
		t.Errorf("after m2 has stopped: %v", err)
	}
}

func TestReplacingSoleHolderNeedsConfirmation(t *testing.T) {
	lackMessage := func(b *admintest.Boundary, id mail.ID) {
		b.Member.Refill.Missing = 1
		b.MissingContentMessages = []api.MissingContent{{ID: id}}
	}
	silenceWitness := func(b *admintest.Boundary, _ mail.ID) { b.Member.Refill.Missing, b.Reported = 1, nil }
	for name, tt := range map[string]struct {
		do                  func(*admintest.Boundary, mail.ID)
		order               api.TokenRequest
		isRefused, isWarned bool
	}{
		"m1 has all mail":              {do: func(*admintest.Boundary, mail.ID) {}},
		"m1 fetches from another disk": {do: func(b *admintest.Boundary, _ mail.ID) { b.Member.Refill.Missing = 1 }},
		"m1 checks after damage":       {do: func(b *admintest.Boundary, _ mail.ID) { b.Member.Scrub.Urgent = true }, isRefused: true},
		"w1 doesn't report":            {do: silenceWitness, isRefused: true},
		"m1 lacks a message":           {do: lackMessage, isRefused: true},
		"consent for another member":   {do: lackMessage, order: api.TokenRequest{Confirm: "m1"}, isRefused: true},
		"consent":                      {do: lackMessage, order: api.TokenRequest{Confirm: "m2"}, isWarned: true},
		"dry run":                      {do: lackMessage, order: api.TokenRequest{ChangeRequest: api.ChangeRequest{DryRun: true}}, isWarned: true},
	} {
		t.Run(name, func(t *testing.T) {
			b := admintest.NewTopology(t, pair...)
			b.Reported = map[mail.MemberID]api.MemberReport{3: {}}
			tt.do(b, b.AcceptOn(1, 1, 2))
			b.Fail(2)

			var token api.Token
			tt.order.Replace = "m2"
			err := newClient(t, b).Post(t.Context(), "/v1/tokens", nil, tt.order, &token)

			if isRefused := err != nil; isRefused != tt.isRefused {
				t.Errorf("got error %v", err)
			}
			if isWarned := token.Warning != ""; isWarned != tt.isWarned {
				t.Errorf("got warning %q", token.Warning)
			}
		})
	}
}

func TestNoImmediateRemovalWhileAnotherMemberIsMissingMail(t *testing.T) {
	complete := api.MemberReport{Leader: admintest.M1, LeaseLeft: 8_000}
	fetching, counting, refusing := complete, complete, complete
	fetching.Refill.Missing, counting.Refill.Counting, refusing.Refusal = 1, true, &api.Check{Name: api.CheckDisk}
	checking, unreadable := complete, complete
	checking.Scrub.Urgent, unreadable.Scrub.Unchecked = true, 1
	restart := func(b *admintest.Boundary) {
		b.Fail(2)
		b.Now = b.Now.Add(time.Minute)
		b.Must(command.KindMemberUp, command.MemberChange{Member: 2})
	}
	for name, tt := range map[string]struct {
		second    api.MemberReport
		do        func(*admintest.Boundary)
		isRefused bool
	}{
		"m2 has all mail":        {second: complete},
		"m2 accepts no new mail": {second: refusing},
		"m2 applies the log":     {isRefused: true},
		"m2 counts":              {second: counting, isRefused: true},
		"m2 fetches":             {second: fetching, isRefused: true},
		"m2 checks after damage": {second: checking, isRefused: true},
		"m2 cannot read a file":  {second: unreadable, isRefused: true},
		"m2 has not looked yet":  {second: complete, do: restart, isRefused: true},
	} {
		// The message is stored on m1 and m3, or on all three until m2's disk loses it.
		for _, holders := range [][]mail.MemberID{{1, 3}, {1, 2, 3}} {
			t.Run(fmt.Sprint(name, holders), func(t *testing.T) {
				b := admintest.NewTopology(t, 1, 1, 1)
				b.AcceptOn(1, holders...)
				if tt.do != nil {
					tt.do(b)
				}
				b.Reported = map[mail.MemberID]api.MemberReport{2: tt.second, 3: complete}
				c := newClient(t, b)
				err := c.Post(t.Context(), "/v1/tokens", nil, api.TokenRequest{Replace: "m3"}, new(api.Token))
				if (err != nil) != tt.isRefused {
					t.Errorf("replace: %v", err)
				}
				err = c.Post(t.Context(), "/v1/members/m3/remove", nil, api.MemberRequest{Now: true}, new(api.Change))
				if (err != nil) != tt.isRefused {
					t.Errorf("immediate removal: %v", err)
				}
			})
		}
	}
}

func TestWitnessRejectsRequestsThatNeedMailOrMailboxServers(t *testing.T) {
	b := admintest.NewTopology(t, pair...)
	id := b.AcceptOn(1, 1, 2)
	b.Member.ID = 3
	c := newClient(t, b)
	_, backupErr := c.Backup(t.Context(), false)
	for name, err := range map[string]error{
		"content": c.Get(t.Context(), "/v1/messages/"+id.String()+"/content", nil, new(any)),
		"verify":  c.Get(t.Context(), "/v1/databases/DB1/verify", nil, new(any)),
		"salvage": c.Post(t.Context(), "/v1/salvage", nil, api.SalvageRequest{}, new(any)),
		"backup":  backupErr,
	} {
		if err == nil || !strings.Contains(err.Error(), "w1 is a witness") {
			t.Errorf("%s: %v", name, err)
		}
	}
}
