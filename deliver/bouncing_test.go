package deliver

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

func TestBounceRuns(t *testing.T) {
	policy := mail.Reply{Code: 554, Enhanced: "5.7.1"}
	unknown := mail.Reply{Code: 550, Enhanced: "5.1.1"}
	stored := mail.Reply{Code: 250}
	for name, c := range map[string]struct {
		replies                       []mail.Reply // used in rotation
		messages, senders, recipients int
		interval                      time.Duration
		want                          int
	}{
		"everything is rejected":        {[]mail.Reply{policy}, 5, 5, 3, time.Minute, 1},
		"at a quiet site":               {[]mail.Reply{policy}, 20, 20, 3, time.Hour, 1},
		"some recipients are unknown":   {[]mail.Reply{policy, unknown}, 10, 10, 3, time.Minute, 1},
		"all recipients are unknown":    {[]mail.Reply{unknown, {Code: 550}, {Code: 524, Enhanced: "5.2.4"}}, 30, 30, 30, time.Minute, 0},
		"one full mailbox":              {[]mail.Reply{{Code: 552, Enhanced: "5.2.2"}}, 30, 30, 1, time.Minute, 0},
		"one spammer":                   {[]mail.Reply{policy}, 30, 1, 30, time.Minute, 0},
		"mostly spam":                   {[]mail.Reply{stored, policy, policy, policy, policy}, 30, 30, 30, time.Minute, 0},
		"only spam overnight":           {[]mail.Reply{policy}, 16, 16, 16, 30 * time.Minute, 0},
		"a delivery clears the warning": {[]mail.Reply{policy, policy, policy, policy, policy, stored}, 6, 6, 6, time.Minute, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld()
				d := w.start(t)
				for i := range c.messages {
					w.set(func() {
						w.deliver = func(context.Context, *Attempt) []RecipientResult {
							return []RecipientResult{{Reply: c.replies[i%len(c.replies)], Remote: "mbx1"}}
						}
					})
					w.add("DB1", 1, func(j *Job) {
						j.ReversePath = fmt.Sprintf("s%d@client.test", i%c.senders)
						j.Recipients[0].Address = fmt.Sprintf("r%d+%d@example.test", i%c.recipients, i)
					})
					advance(c.interval)
				}
				if got := d.BounceRuns(); len(got) != c.want {
					t.Errorf("got %v, want %d runs", got, c.want)
				}

				advance(24 * time.Hour)
				if got := d.BounceRuns(); len(got) > 0 {
					t.Errorf("after an idle day: %v", got)
				}
			})
		})
	}
}

func TestBounceRunsCoverNextHopsButNotMXDomains(t *testing.T) {
	for addr, want := range map[string]int{"smtp://relay.test:25": 1, "mx:domain.test": 0} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld()
			w.deliver = func(context.Context, *Attempt) []RecipientResult {
				return []RecipientResult{{Reply: mail.Reply{Code: 554, Enhanced: "5.7.1"}, Remote: "relay.test"}}
			}
			d := w.start(t)
			for i := range minBouncedSendersPerHour {
				w.add("relay", 1, toAddress(directory.Addr(addr)), func(j *Job) {
					j.ReversePath = fmt.Sprintf("s%d@example.test", i)
					j.Recipients[0].Address = fmt.Sprintf("r%d@domain.test", i)
				})
				advance(time.Minute)
			}
			if got := d.BounceRuns(); len(got) != want || want > 0 && got[0].Database != addr {
				t.Errorf("%s: got %v, want %d runs", addr, got, want)
			}
		})
	}
}

func TestAcceptedBouncesDoNotEndARun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld()
		w.deliver = func(_ context.Context, a *Attempt) []RecipientResult {
			if a.NullSender {
				return reply(a, 250, "2.0.0")
			}
			return reply(a, 554, "5.7.1")
		}
		d := w.start(t)
		for i := range minBouncedSendersPerHour {
			w.add("relay", 1, toAddress("smtp://relay.test:25"), func(j *Job) {
				j.ReversePath = fmt.Sprintf("s%d@example.test", i)
				j.Recipients[0].Address = fmt.Sprintf("r%d@domain.test", i)
			})
			advance(time.Minute)
			w.add("relay", 1, toAddress("smtp://relay.test:25"), func(j *Job) { j.ReversePath, j.NullSender = "", true })
			advance(time.Minute)
		}
		if got := d.BounceRuns(); len(got) != 1 {
			t.Errorf("got %v, want one run", got)
		}
	})
}
