package queue_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/admin/admintest"
	"mailraft/deliver"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/member/queue"

	"github.com/hashicorp/go-hclog"
)

// pacedRelay is like relay, but only M1 delivers, to servers that accept everything
// (except for dead*.test) and note when each delivery started.
// M1 gets a third of an application's rate.
type pacedRelay struct {
	*relay
	latency time.Duration

	startsMu sync.Mutex
	starts   map[string][]time.Time // by application, and by APPLICATION@DOMAIN
}

func newPacedRelay(t *testing.T, route directory.Addr, latency time.Duration) *pacedRelay {
	r := &pacedRelay{relay: startRelay(t, admintest.New(t), directory.NextHop{}), latency: latency, starts: map[string][]time.Time{}}
	r.commit(command.KindDirectory, command.Directory{Domains: []directory.Domain{{Name: "*", Kind: directory.Relay, NextHop: route}}})
	d := deliver.Start(deliver.Config{
		Self: admintest.M1, Queue: queue.NewSchedule(admintest.M1, r.state, nil, nil),
		Source: r, Reporter: reporter{r.relay, admintest.M1}, Uploader: r, Lease: r,
		Transports: map[string]deliver.Transport{"smtps": r, "mx": r, "lmtp": r},
		Now:        r.now, Grace: func(mail.Time) mail.Time { return 0 }, Logger: hclog.NewNullLogger(),
	})
	t.Cleanup(func() { d.Stop(context.Background()) })
	return r
}

func (r *pacedRelay) Deliver(_ context.Context, a *deliver.Attempt) []deliver.RecipientResult {
	_, domain, _ := strings.Cut(a.Recipients[0].Address, "@")
	r.startsMu.Lock()
	for _, key := range []string{a.Trace.Application, a.Trace.Application + "@" + domain} {
		r.starts[key] = append(r.starts[key], time.Now())
	}
	r.startsMu.Unlock()

	time.Sleep(r.latency)
	if strings.HasPrefix(domain, "dead") {
		return []deliver.RecipientResult{{Reply: *mail.Replyf(451, "4.4.1", "unreachable"), Down: true}}
	}
	return []deliver.RecipientResult{{Reply: *mail.Replyf(250, "2.0.0", "ok")}}
}

func (r *pacedRelay) setRate(application, rate string) {
	r.commit(command.KindDirectory, command.Directory{Applications: []directory.Application{{Name: application, Rate: rate}}})
}

// submit accepts n messages at once.
func (r *pacedRelay) submit(n int, application, domain string) {
	for i := range n {
		s := mail.Submission{Primary: admintest.M1, Trace: mail.Trace{Application: application}}
		s.Envelope = mail.Envelope{ReversePath: shop, Recipients: []string{fmt.Sprint("u", i, "@", domain)}, Relay: true}
		s.Content, s.Holders, _ = r.Upload(r.t.Context(), strings.NewReader("\r\n"))
		r.commit(command.KindAccept, command.Accept{Submission: s})
	}
}

// wantStarts lets d pass, and returns the times of the deliveries for key meanwhile.
func (r *pacedRelay) wantStarts(key string, d time.Duration, least, most int) []time.Time {
	r.t.Helper()
	from := time.Now()
	synctest.Sleep(d)

	r.startsMu.Lock()
	defer r.startsMu.Unlock()
	starts := slices.DeleteFunc(slices.Clone(r.starts[key]), from.After)
	if len(starts) < least || len(starts) > most {
		r.t.Errorf("after %s: got %d deliveries for %s in %s, want %d to %d", time.Since(r.began), len(starts), key, d, least, most)
	}
	return starts
}

func TestRateIsReachedWithEvenSpacing(t *testing.T) {
	for _, c := range []struct {
		rate             string
		spacing, latency time.Duration
	}{
		{"3/1m", time.Minute, 0},
		{"15/1s", 200 * time.Millisecond, 0},
		{"15/1s", 200 * time.Millisecond, time.Second}, // deliveries have to overlap
		{"600/1s", 5 * time.Millisecond, 20 * time.Millisecond},
	} {
		inBubble(t, fmt.Sprint(c.rate, " taking ", c.latency), func(t *testing.T) {
			r := newPacedRelay(t, providerAddress, c.latency)
			r.submit(40, "shop", "far.test")
			r.wantStarts("shop", time.Minute, 40, 40) // ends the deliverer's slow start

			r.setRate("news", c.rate)
			r.submit(100, "news", "far.test")
			synctest.Sleep(100 * time.Millisecond) // the first burst

			starts := r.wantStarts("news", 50*c.spacing, 48, 51)
			for i := 1; i < len(starts); i++ {
				if gap := starts[i].Sub(starts[i-1]); (gap - c.spacing).Abs() > 10*time.Millisecond {
					t.Fatalf("got a gap of %s, want %s", gap, c.spacing)
				}
			}
		})
	}
}

func TestRateFollowsThePolicyAndTheMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newPacedRelay(t, providerAddress, 0)
		r.setRate("news", "3/1h")
		r.submit(100, "news", "far.test")
		r.wantStarts("news", time.Minute, 1, 1)

		r.submit(20, "news", "example.test")
		r.wantStarts("news@example.test", time.Second, 20, 20)
		r.submit(20, "shop", "far.test")
		r.wantStarts("shop", time.Second, 20, 20)

		r.setRate("news", "6/1s")
		r.wantStarts("news", 10*time.Second, 18, 21)
		r.commit(command.KindMemberDown, command.MemberChange{Member: admintest.M3, Term: 1})
		r.wantStarts("news", 10*time.Second, 29, 32)

		r.setRate("news", "3/1h")
		r.wantStarts("news", time.Minute, 0, 1)

		r.suspend("news", true)
		r.submit(5, "news", "example.test")
		r.wantStarts("news", time.Minute, 0, 0)
		r.suspend("news", false)
		r.wantStarts("news@example.test", 2*time.Second, 5, 5) // doesn't wait for the rate

		r.setRate("news", "")
		r.wantStarts("news", 2*time.Second, 45, 53) // the rest
	})
}

func TestDomainsShareAnApplicationsRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newPacedRelay(t, "mx:", 0)
		for _, application := range []string{"news", "shop"} {
			r.setRate(application, "15/1s")
			for n := range 5 {
				r.submit(60, application, fmt.Sprint(application, n, ".test"))
			}
		}

		r.wantStarts("news", 20*time.Second, 97, 101)
		for key, starts := range r.starts {
			if strings.Contains(key, "@") && len(starts) < 3 || len(r.starts) != 2+2*5 {
				t.Fatalf("%s got %d of 100 deliveries, and %d of 10 domains got any", key, len(starts), len(r.starts)-2)
			}
		}
	})
}

func TestDeadDomainsDoNotBlockAnApplicationsRate(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	synctest.Test(t, func(t *testing.T) {
		r := newPacedRelay(t, "mx:", 0)
		r.setRate("news", "15/1s")
		for n := range 100 {
			r.submit(2, "news", fmt.Sprint("dead", n, ".test"))
		}
		r.wantStarts("news", 21*time.Second, 100, 106)
		r.submit(60, "news", "far.test")
		r.wantStarts("news@far.test", time.Minute, 60, 60)
	})
}

func TestResentMailDoesNotDelayNewMail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newPacedRelay(t, providerAddress, 0)
		r.submit(50, "shop", "old.test")
		r.wantStarts("shop", time.Minute, 50, 50)

		r.setRate("shop", "3/1s")
		r.commit(command.KindRequestAdd, command.RequestAdd{Start: admintest.Start, Relay: tables.RelayFilter{Relayed: true}})
		r.commit(command.KindAdvance, command.Advance{Request: 1, Rows: 100})
		r.wantStarts("shop@old.test", 2500*time.Millisecond, 3, 3)
		r.submit(1, "shop", "new.test")
		r.wantStarts("shop@new.test", 2*time.Second, 1, 1)
	})
}

func from(application string) func(*mail.Submission) {
	return func(s *mail.Submission) { s.Trace.Application = application }
}

func (r *relay) suspend(application string, on bool) {
	r.commit(command.KindQueue, command.QueueChange{Key: mail.QueueApplication.Key(application), Suspend: on})
}

func TestSuspensionHoldsQueuedAndNewMail(t *testing.T) {
	for _, domain := range []string{"far.test", "example.test"} { // a next hop and a database
		inBubble(t, domain, func(t *testing.T) {
			r := newPacedRelay(t, providerAddress, time.Second)
			r.submit(10, "staging", domain)
			r.wantStarts("staging", time.Second/2, 1, 1)

			r.suspend("staging", true)
			r.submit(10, "staging", domain)
			r.submit(10, "staging2", domain)
			r.wantStarts("staging", time.Minute, 0, 0)
			if got := len(r.starts["staging2"]); got != 10 {
				t.Errorf("got %d deliveries for another application, want 10", got)
			}

			r.suspend("staging", false)
			r.wantStarts("staging", 10*time.Second, 19, 19)
		})
	}
}

func TestSuspensionStopsADeliveryBeforeItsFinalStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRelay(t)
		r.setRules(func(req request) string {
			if req.stage == atRcpt {
				r.suspend("staging", true)
			}
			return ""
		})
		m := r.send(shop, from("staging"))
		r.pass(time.Minute)
		r.wantFate(queued, m)

		r.setRules()
		r.suspend("staging", false)
		r.pass(2 * time.Minute)
		r.wantFate(delivered, m)
	})
}

func TestSuspendedMailExpiresOnlyAfterAGracePeriod(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	synctest.Test(t, func(t *testing.T) {
		r := startRelay(t, admintest.New(t), directory.NextHop{}, admintest.M1)
		r.commit(command.KindConfigure, command.Configure{Set: map[string]string{
			"message-expiration-timeout": "10m", "delay-notification-timeout": "5m",
		}})
		r.setRules(fullMailbox)
		gone := directory.Domain{Name: "gone.test", Kind: directory.Accepted, AnyMailbox: true, Database: "DB1"}
		r.commit(command.KindDirectory, command.Directory{Domains: []directory.Domain{gone}})
		overdue := []message{r.send(shop, from("staging"), to("full@far.test")), r.send(shop, from("staging"), to("bob@example.test"))}

		r.suspend("staging", true)
		unrouted, bounced := r.send(shop, from("staging"), to("bob@gone.test")), r.send(scanner, from("staging"))
		gone.AnyMailbox = false
		r.commit(command.KindDirectory, command.Directory{Domains: []directory.Domain{gone}, Force: true})
		r.commit(command.KindReroute, command.Reroute{IDs: []mail.ID{unrouted.id}})
		r.commit(command.KindMessage, command.MessageChange{Op: ops.Bounce, IDs: []mail.ID{bounced.id}})
		overdue = append(overdue, unrouted)

		v := r.state.View()
		if m, _ := v.Message(unrouted.id); !m.Unrouted() {
			t.Error("the message for gone.test still has a route")
		}
		v.Close()

		r.pass(2 * time.Hour)
		r.wantFate(returned, bounced)
		r.wantFate(queued, overdue...)
		if notices := r.find(shop, ""); len(notices) > 0 {
			t.Errorf("got a notice about suspended mail:\n%s", notices[0].text)
		}

		r.suspend("staging", false)
		r.pass(tables.GracePeriod - time.Minute)
		r.wantFate(queued, overdue...)
		r.pass(30 * time.Minute)
		r.wantFate(returned, overdue...)
	})
}
