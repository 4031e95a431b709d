package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// resendFixture adds a default route, a sender route and an MX domain to safetyNetFixture.
type resendFixture struct{ *safetyNetFixture }

const resendRoutes = "directory domain * next-hop=smtp://out:25 sender-routes=news@example.test>smtp://out:25#news"

func newResendFixture(t *testing.T) resendFixture {
	n := resendFixture{newSafetyNetFixture(t)}
	n.run(resendRoutes, "directory domain mx.example next-hop=mx: outgoing=true")
	return n
}

// submit accepts an application's message. upload has the arguments of that script command.
func (n resendFixture) submit(name, application, upload string) {
	n.run("upload " + name + " relay=true user=" + application + " " + upload)
	s := n.subs[name]
	s.Trace.Application, s.Trace.Client = application, mail.Client{Kind: mail.UserClient, Name: application}
	n.subs[name] = s
	n.run("accept " + name)
}

func (n resendFixture) reportOutcome(name string, o ...mail.Outcome) {
	n.must(command.KindReport, command.Report{Member: m1, Reports: []mail.AttemptResult{{ID: n.id(name), Outcomes: o}}})
}

// add creates a request for relayed mail, and returns its number and its dry run.
func (n resendFixture) add(c command.RequestAdd) (uint64, safetynet.Plan) {
	n.run("advance 1s")
	c.Relay.Relayed, c.Start = true, cmp.Or(c.Start, begin)
	v := n.f.View()
	plan, _ := safetynet.PlanRequest(v.Tables, c, n.now, func() bool { return false })
	v.Close()
	return uint64(n.int(n.must(command.KindRequestAdd, c).Text)), plan
}

// resend runs a request for relayed mail, which must agree with its dry run and
// queue the wanted mail. It returns the request's counts.
func (n resendFixture) resend(c command.RequestAdd, want ...string) tables.RequestCounts {
	n.t.Helper()
	id, plan := n.add(c)
	n.run("until resubmit " + number(id))
	n.wantQueued(want...)

	v := n.f.View()
	defer v.Close()
	got := planOf(v.Tables, id)
	if summary(got) != summary(plan) || got.Messages() != plan.Messages() {
		n.t.Errorf("request %d planned\n%s but sent\n%s", id, summary(plan), summary(got))
	}
	return got.Request.Counts
}

// wantQueued checks the original message, address and queue of each pending resubmission.
func (n resendFixture) wantQueued(want ...string) {
	n.t.Helper()
	v := n.f.View()
	defer v.Close()
	var got []string
	for m := range v.AllActive() {
		for r := range m.PendingRecipients() {
			if m.Request != 0 {
				got = append(got, fmt.Sprint(n.names[m.Origin], " ", r.Address, " ", r.Destination()))
			}
		}
	}
	if slices.Sort(got); !slices.Equal(got, want) {
		n.t.Errorf("queued %q, want %q", got, want)
	}
}

const (
	resentA = "A a@far.example relay/smtp://out:25"
	resentB = "B b@far.example relay/smtp://out:25#news"
)

func TestResendFilters(t *testing.T) {
	n := newResendFixture(t)
	n.submit("A", "shop", "to=a@far.example,ann@example.test message-id=<a@x>")
	n.submit("B", "news", "to=b@far.example from=news@example.test")
	n.reportOutcome("B", mail.Outcome{Result: mail.Relayed, Queue: "relay/smtp://out:25#news", Remote: "backup", ViaFallback: true})
	n.drive(0)
	n.at("10:05")
	n.submit("C", "shop", "to=c@mx.example")
	n.submit("D", "news", "to=d@far.example from= author=news@example.test")
	n.drive(0)
	resentC, resentD := "C c@mx.example relay/mx:mx.example", "D d@far.example relay/smtp://out:25#news"

	for _, tt := range []struct {
		filter command.RequestAdd
		want   []string
	}{
		{command.RequestAdd{}, []string{resentA, resentB, resentC, resentD}},
		{command.RequestAdd{Relay: tables.RelayFilter{NextHop: "smtp://out:25"}}, []string{resentA}},
		{command.RequestAdd{Relay: tables.RelayFilter{NextHop: "smtp://out:25#news"}}, []string{resentB, resentD}},
		{command.RequestAdd{Relay: tables.RelayFilter{NextHop: "mx:"}}, []string{resentC}},
		{command.RequestAdd{Relay: tables.RelayFilter{NextHop: "mx:other.example"}}, nil},
		{command.RequestAdd{Relay: tables.RelayFilter{Application: "shop"}}, []string{resentA, resentC}},
		{command.RequestAdd{Sender: "news@example.test"}, []string{resentB}},
		{command.RequestAdd{Recipients: []string{"A@far.example", "ann@example.test"}}, []string{resentA}},
		{command.RequestAdd{MessageID: "<a@x>"}, []string{resentA}},
		{command.RequestAdd{IDs: []mail.ID{n.id("C")}}, []string{resentC}},
		{command.RequestAdd{End: begin.Add(time.Minute)}, []string{resentA, resentB}},
		{command.RequestAdd{Bounced: true}, nil},
	} {
		tt.filter.AllowDuplicates = true
		n.resend(tt.filter, tt.want...)
		n.drive(0)
	}
	n.run("advance 1m")
	n.resend(command.RequestAdd{Start: n.now, AllowDuplicates: true})
	n.checkReplay()
}

func TestResendFollowsCurrentRoutes(t *testing.T) {
	n := newResendFixture(t)
	n.run("configure notification-next-hop=smtp://dsn:25", "directory domain own.example next-hop=smtp://own:25")
	n.submit("A", "shop", "to=a@far.example,a@local.example,a@own.example")
	n.drive(0)

	// Mail for a relay domain that was removed mustn't leave by the default route.
	n.run("directory domain local.example database=DB1 any=true", "directory remove domain own.example")
	n.run("directory domain * next-hop=smtp://b:25")
	if c := n.resend(command.RequestAdd{}, "A a@far.example relay/smtp://b:25"); c.Relay != (tables.RelaySkips{Unrouted: 2}) {
		t.Errorf("skipped %+v, want 2 without a next hop", c.Relay)
	}
	n.run("directory domain * next-hop=smtp://b:25 sender-routes=s@example.org>smtp://c:25", "reroute A-again1")
	n.wantQueued("A a@far.example relay/smtp://c:25")

	n.submit("B", "shop", "to=b@far.example")
	v := n.f.View()
	defer v.Close()
	if lanes := v.QueuedLanes(m1); len(lanes) != 2 {
		t.Errorf("new and resent mail are in %+v, want a lane each", lanes)
	}
}

func TestResendIsNotRepeated(t *testing.T) {
	n := newResendFixture(t)
	n.run("configure safety-net-hold-time=1h")
	n.submit("A", "shop", "to=a@far.example,slow@far.example") // the second recipient keeps the original
	n.run("report m1 A 0=relayed 1=deferred+1d")
	n.resend(command.RequestAdd{}, resentA)
	if c := n.resend(command.RequestAdd{}, resentA); c.Sent != 0 || c.InProgress != 1 {
		t.Errorf("while the first copy is queued: %+v", c)
	}

	// A failure causes no bounce, stays out of the mailboxes' index, and can be resent either way.
	n.run("report m1 A-again1 0=failed dsn=D")
	n.wantState("1", tables.RequestFailures)
	if state := n.row(n.id("A-again1")).Recipients[0].State; state != tables.Failed || !n.ids["A-again1-dsn1"].IsZero() {
		t.Errorf("the copy is %s, among\n%s", state, n.run("dump all"))
	}
	n.resend(command.RequestAdd{}, resentA)
	n.run("report m1 A-again2 0=failed")
	n.resend(command.RequestAdd{Bounced: true}, resentA)
	n.drive(0)
	n.wantState("4", tables.RequestCompleted)

	for range 3 {
		if c := n.resend(command.RequestAdd{IDs: []mail.ID{n.id("A")}}); c.Relay.Resent != 1 {
			t.Errorf("at %s: %+v", clock(n.now), c)
		}
		n.run("advance 2h", "until expire")
	}
	n.resend(command.RequestAdd{AllowDuplicates: true}, resentA)

	// The copies expire once the original has.
	n.run("report m1 A 1=relayed")
	n.drive(0)
	n.run("advance 2h", "until expire", "advance 2h", "until expire")
	n.want("dump all", "none")
	n.checkReplay()
}

func TestResendBouncedSkips(t *testing.T) {
	n := newResendFixture(t)
	allow := func(recipients ...string) {
		n.must(command.KindDirectory, command.Directory{Applications: []directory.Application{{Name: "shop", Recipients: recipients}}})
	}
	allow("@far.example", "@example.test", "@local.example", "@mx.example")
	n.run("directory group team@example.test members=then@customer.example")
	n.submit("A", "shop", "to=a@far.example,late@far.example,now@mx.example,a@local.example,ann@example.test,unknown@far.example")
	n.reportOutcome("A", mail.Outcome{Recipient: 5, Result: mail.Failed, RejectsAddress: true})
	n.run("report m1 A 0=failed 1=expired 2=failed 3=failed 4=failed")
	n.submit("B", "shop", "to=team@example.test")
	n.submit("C", "shop", "to=operator@far.example")
	n.run("message bounce C", "report m1 B 0=failed", "report m1 C 0=failed")

	allow("@far.example", "@local.example", "@customer.example")
	n.run("directory domain local.example database=DB1 any=true")
	n.resend(command.RequestAdd{})
	c := n.resend(command.RequestAdd{Bounced: true, AllowDuplicates: true}, resentA, "A late@far.example relay/smtp://out:25")
	if c.Matched != 5 || c.Relay != (tables.RelaySkips{Unknown: 1, Forbidden: 1, Unrouted: 1}) {
		t.Errorf("counts are %+v", c)
	}
}

func TestResendWithoutPrimary(t *testing.T) {
	for _, fate := range []string{"returns", "stays down", "is replaced"} {
		t.Run(fate, func(t *testing.T) {
			n := newResendFixture(t)
			n.run("configure safety-net-hold-time=1h", "directory group team@example.test members=a@far.example")
			n.submit("A", "shop", "to=team@example.test")
			n.drive(0)
			n.run("directory group team@example.test members=new@far.example,ann@example.test") // mustn't be resolved again

			if fate == "is replaced" {
				n.wipe("m1", "m4")
				n.resend(command.RequestAdd{}, resentA)
			} else {
				n.crash("m1")
				n.resend(command.RequestAdd{})
				n.wantState("1", tables.RequestWaiting)
				n.run("advance 13h", "until expire") // the request pins the message
				if fate == "returns" {
					n.run("member-up m1")
				}
				n.run("until resubmit 1")
				n.wantQueued(resentA)
			}

			n.drive(0)
			n.wantState("1", tables.RequestCompleted)
			if fate != "returns" && (n.request("2").Counts.Delivered != 1 || !n.request("2").Relay.Relayed) {
				t.Errorf("the shadow request is %+v", n.request("2"))
			}
			n.resend(command.RequestAdd{})
		})
	}
}

func TestResendOmitsDSNsAndEvents(t *testing.T) {
	n := newResendFixture(t)
	n.run("upload event from= to=s@example.org")
	event := n.subs["event"]
	event.Envelope.Webhook = "shop"
	n.subs["event"] = event
	n.submit("A", "shop", "to=a@example.test,b@example.test,c@example.test")
	n.run("report m1 A 0=failed dsn=D1 to=s@example.org relay=true", "report m1 A 1=failed dsn=D2 to=s@example.org relay=true")
	n.run("report m1 A 2=failed dsn=event", "report m1 A-dsn1 0=failed")

	event.Content.ID[0]++ // an event that has lost its Origin, as after a salvage
	n.subs["orphan"] = event
	n.run("accept orphan")
	n.drive(0)
	for _, name := range []string{"A-dsn1", "A-dsn2", "A-dsn3", "orphan"} {
		if r := n.row(n.id(name)).Recipients[0]; r.NextHop == "" || r.State == tables.Pending {
			t.Fatalf("%s wasn't sent to a next hop: %+v", name, r)
		}
	}
	n.resend(command.RequestAdd{})
	n.resend(command.RequestAdd{Bounced: true})
}

func TestResendIsSeparateFromMailboxRequests(t *testing.T) {
	n := newResendFixture(t)
	n.submit("A", "shop", "to=a@far.example,ann@example.test,b@far.example")
	n.run("report m1 A 0=relayed 1=delivered 2=failed", "advance 1m")
	failover := n.activate("b", "09:00")
	n.run("request cancel " + failover)

	n.resend(command.RequestAdd{Start: 1}, resentA)
	n.drive(0)
	v := n.f.View()
	defer v.Close()
	if !v.HasIncompleteRequests() {
		t.Error("resending relayed mail cleared the failover's warning")
	}

	n.crash("m1") // so that the envelope is resolved again
	n.run("advance 13h")
	for _, line := range []string{"activate DB1 a through=-14h", "request add - again sender=s@example.org",
		"request add - own-mail recipient=a@far.example,ann@example.test"} {
		n.run(line)
		for _, id := range n.advancing() {
			n.run("until resubmit " + number(id))
		}
		n.wantQueued("A ann@example.test resubmit/DB1")
		n.drive(0)
	}
	n.run("until resubmit " + strings.Fields(n.run("request add - returned sender=s@example.org"))[1])
	n.wantQueued()
}

func TestResendInFormat1(t *testing.T) {
	n := resendFixture{&safetyNetFixture{&script{machine: newMachine(t), used: map[string]bool{},
		ids: map[string]mail.ID{}, names: map[mail.ID]string{}, subs: map[string]mail.Submission{}}}}
	n.run("boundary format=1", resendRoutes)
	n.submit("old", "shop", "to=a@far.example,b@far.example,ann@example.test")
	n.submit("A", "shop", "to=a@far.example")
	n.run("report m1 old 0=relayed 1=failed 2=delivered")

	// Members of the previous release drop the filter and apply the rest.
	n.add(command.RequestAdd{Database: "DB1", Relay: tables.RelayFilter{Application: "other"}})
	n.run("until resubmit 1")
	n.wantQueued("old ann@example.test resubmit/DB1")

	n.run("use-format 2")
	n.drive(0)
	n.resend(command.RequestAdd{Bounced: true})
	n.resend(command.RequestAdd{}, resentA)
}

func TestResentCopyOutlastsAnEarlierOneThatFailed(t *testing.T) {
	n := newResendFixture(t)
	n.run("configure safety-net-hold-time=1h")
	n.submit("A", "shop", "to=a@far.example")
	n.drive(0)
	n.run("advance 50m")
	n.resend(command.RequestAdd{}, resentA)
	n.run("report m1 A-again1 0=failed", "advance 20m", "until expire") // only A expires

	for _, want := range []int{1, 0} {
		id, _ := n.add(command.RequestAdd{Bounced: true})
		n.run("until resubmit " + number(id))
		n.drive(0)
		if sent := n.request(number(id)).Counts.Sent; int(sent) != want {
			t.Errorf("request %d sent %d messages, want %d", id, sent, want)
		}
		n.run("dump all") // names the new copy
		n.must(command.KindPurge, command.Purge{IDs: []mail.ID{n.id("A-again2")}})
	}
}
