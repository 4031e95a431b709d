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

// The members report nothing here, as after they've all been restarted.
func TestBlockedOutgoingMailIsReported(t *testing.T) {
	const anna = "anna@example.test"
	for name, c := range map[string]struct {
		domains    int
		sender     string
		status     string
		age        time.Duration
		incoming   int  // messages for our own users that follow the stuck ones
		isRelaying bool // another domain accepts mail afterward
		isReported bool
	}{
		"port 25 is blocked":            {domains: 50, sender: anna, status: "4.4.1", age: 40 * time.Hour, isReported: true},
		"we are on a blocklist":         {domains: 5, sender: anna, status: "4.7.1", age: stuckAge, isReported: true},
		"greylisting":                   {domains: 50, sender: anna, status: "4.7.1", age: time.Hour},
		"a few dead domains":            {domains: 4, sender: anna, status: "4.4.1", age: 40 * time.Hour},
		"many, and the cluster is idle": {domains: 50, sender: anna, status: "4.4.1", age: 40 * time.Hour, isRelaying: true},
		"many, and the cluster is busy": {domains: 5, sender: anna, status: "4.4.1", age: stuckAge, incoming: 100, isRelaying: true},
		"the backlog grows":             {domains: 5, sender: anna, status: "4.7.1", age: stuckAge, incoming: 10_001, isReported: true},
		"bounces to dead domains":       {domains: 50, status: "4.4.1", age: 40 * time.Hour},
		"the reply blames a mailbox":    {domains: 50, sender: anna, status: "4.2.1", age: stuckAge, isReported: true},
	} {
		t.Run(name, func(t *testing.T) {
			if c.incoming > 100 && testing.Short() {
				t.Skip("sends 10,000 messages")
			}
			b := admintest.New(t)
			b.Must(command.KindDirectory, command.Directory{Domains: []api.Domain{{Name: "*", Kind: api.Relay, NextHop: "mx:"}}})
			var count uint16
			send := func(to string, o mail.Outcome) {
				count++
				content := mail.ContentID{14: byte(count >> 8), 15: byte(count)}
				id := b.Must(command.KindAccept, command.Accept{Submission: mail.Submission{
					Content:  mail.Content{ID: content, Size: 100, Sum: 7, NotAfter: b.Now.Add(10 * time.Minute)},
					Envelope: mail.Envelope{ReversePath: c.sender, Recipients: []string{to}, Relay: true},
					Primary:  admintest.M1, Holders: []mail.MemberID{admintest.M1, admintest.M2, admintest.M3},
				}}).ID
				b.Report(id, o)
			}
			relayed := mail.Outcome{Result: mail.Relayed, Reply: mail.Reply{Code: 250}}

			send("bob@working.test", relayed) // everything worked before
			b.Pass(time.Minute)
			for n := range c.domains {
				deferred := mail.Outcome{Result: mail.Deferred, Next: b.Now.Add(time.Hour), Reply: mail.Reply{Code: 451, Enhanced: c.status}}
				send(fmt.Sprintf("bob@customer%d.test", n), deferred)
			}
			for range c.incoming {
				send(anna, mail.Outcome{Result: mail.Delivered, Reply: mail.Reply{Code: 250}, Copy: "a", Activation: 1})
			}
			if c.isRelaying {
				send("bob@working.test", relayed)
			}
			b.Pass(c.age)
			b.SetHealth("DB1", "a", true)

			st := currentStatus(t, b)
			if (st.Health != "healthy") != c.isReported || strings.Contains(fmt.Sprint(st.Actions), "port 25") != c.isReported {
				t.Errorf("got %s: %q, %v", st.Health, st.Reasons, st.Actions)
			}
		})
	}
}
