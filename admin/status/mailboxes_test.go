package status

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

func TestMailDeferredForHoursIsReported(t *testing.T) {
	for name, row := range map[string]struct {
		status, remote string
		age            time.Duration
		health         string
		isNamed        bool
	}{
		"a short fault":       {"4.2.0", "mbx1", time.Hour, "healthy", false},
		"a lasting fault":     {"4.2.0", "mbx1", stuckAge, "degraded", true},
		"a full mailbox":      {"4.2.2", "mbx1", stuckAge, "healthy", true},
		"an outage has ended": {"4.4.1", "", stuckAge, "healthy", false},
	} {
		t.Run(name, func(t *testing.T) {
			b := admintest.New(t)
			routeBounces(b)
			id := b.Accept(1, "ann@client.test", 1000, "ben@example.test", "cy@example.test")
			b.Pass(row.age)
			report := func(result mail.Result, reply mail.Reply) {
				for i := range 2 {
					b.Report(id, mail.Outcome{Recipient: i, Result: result, Reply: reply, Remote: row.remote, Next: b.Now.Add(time.Hour), Activation: 1})
				}
			}

			report(mail.Deferred, mail.Reply{Code: 451, Enhanced: row.status, Text: "the cause"})
			st := currentStatus(t, b)
			shown := fmt.Sprint(st.Reasons, st.Warnings)
			for _, text := range []string{"ben@example.test", "cy@example.test", "the cause"} {
				if st.Health != row.health || strings.Contains(shown, text) != row.isNamed {
					t.Errorf("%s: got health %s: %s", text, st.Health, shown)
				}
				if strings.Contains(fmt.Sprint(ForMonitor(st)), text) {
					t.Errorf("a monitor sees %q", text)
				}
			}

			report(mail.Delivered, mail.Reply{Code: 250})
			if st := currentStatus(t, b); len(st.Reasons)+len(st.Warnings) > 0 {
				t.Errorf("after the delivery: %q, %q", st.Reasons, st.Warnings)
			}
		})
	}
}

func routeBounces(b *admintest.Boundary) {
	b.Must(command.KindConfigure, command.Configure{Set: map[string]string{"notification-next-hop": "smtp://127.0.0.1:25"}})
}

func TestMissingBounceRouteIsReported(t *testing.T) {
	b := admintest.New(t)
	if st := currentStatus(t, b); st.Health != "healthy" || !strings.Contains(fmt.Sprint(st.Warnings), "no route") {
		t.Errorf("without a route, the cluster is %s: %q", st.Health, st.Warnings)
	}
	if st := currentStatus(t, b); !strings.Contains(fmt.Sprint(st.Warnings), "directory domain add '*'") {
		t.Errorf("the advice is not to add a default route: %q", st.Warnings)
	}
	e := evaluator{Status: &api.Status{Databases: make([]api.Database, 1)}, hasDefaultRoute: true}
	if got := e.bounceRouteWarnings(); !strings.Contains(fmt.Sprint(got), "notification-next-hop") {
		t.Errorf("the advice would replace the default route: %q", got)
	}
	routeBounces(b)
	if st := currentStatus(t, b); len(st.Warnings) > 0 {
		t.Errorf("with a route: %q", st.Warnings)
	}
}

func TestRejectedMembersAffectDeliveryAnswer(t *testing.T) {
	const reply = "5.7.1 Access denied"
	bouncing, deferring := working(1), working(1)
	bouncing.Bouncing = []api.BounceRun{{Database: "DB1", Reply: reply}}
	deferring.Unusable = []api.UnusableDestination{{Name: "DB1", Queue: "db/DB1", Since: admintest.Start.Add(-time.Minute), Error: reply}}
	for name, c := range map[string]struct {
		reports byMember
		want    string
	}{
		"one member's mail bounces":     {byMember{2: bouncing}, api.ValueWarn},
		"one member's mail is deferred": {byMember{2: deferring}, api.ValueWarn},
		"no member gets through":        {byMember{1: bouncing, 2: bouncing, 3: deferring}, api.ValueNo},
	} {
		b := admintest.New(t)
		b.Reported = c.reports
		st := currentStatus(t, b)
		if st.Health != "degraded" || st.Answers.Delivered.Value != c.want || !strings.Contains(fmt.Sprint(st.Reasons), reply) {
			t.Errorf("%s: the cluster is %s: %+v, %q", name, st.Health, st.Answers.Delivered, st.Reasons)
		}
	}
}

func TestNextHopThatRejectsEverythingIsReported(t *testing.T) {
	bouncing := working(1)
	bouncing.Bouncing = []api.BounceRun{{Database: "smtp://relay.test:25", Reply: "5.7.1 Relay access denied"}}
	b := admintest.New(t)
	b.Reported = byMember{2: bouncing}
	if st := currentStatus(t, b); st.Health != "degraded" || !strings.Contains(fmt.Sprint(st.Reasons), "relay.test:25 have bounced") {
		t.Errorf("the cluster is %s: %q", st.Health, st.Reasons)
	}
}
