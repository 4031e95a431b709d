package deliver

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/await"
	"mailraft/internal/directory"
)

// stallAfterDot simulates servers that take nine minutes to reply to the final
// dot, just within the timeout, if their name starts with "tarpit".
func stallAfterDot(ctx context.Context, a *Attempt) []RecipientResult {
	if err := a.BeginFinalStep(); err != nil {
		return reply(a, 451, "4.4.2")
	}
	if strings.HasPrefix(string(a.Destination.Key), "tarpit") && !await.Sleep(ctx, 9*time.Minute) {
		results := reply(a, 451, "4.4.2")
		for i := range results {
			results[i].Uncertain = true
		}
		return results
	}
	return reply(a, 250, "2.0.0")
}

// toDomain routes a job by MX records.
func toDomain(j *Job) { toAddress(directory.Addr("mx:" + string(j.Destination.Key)))(j) }

// The servers reply promptly at first, so their later deliveries start as fast
// and aren't subject to the limits on slow ones.
func TestExternalServersCannotUseTheRecipientsOfMailboxes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld()
		d := w.start(t)
		addToEachDomain := func(messages, recipients int) {
			for n := range 12 {
				for range messages {
					w.add(fmt.Sprint("tarpit", n), recipients, toDomain)
				}
				advance(2 * slowThreshold)
			}
		}
		addToEachDomain(10, 1)
		w.set(func() { w.deliver = stallAfterDot })
		addToEachDomain(10, 100)
		if n := d.status().Open; n != maxInFlightRecipients+reserveRecipients {
			t.Fatalf("setup: only %d recipients are in flight", n)
		}

		w.add("db", 1)
		advance(time.Second)
		wantDelivered(t, w, 1)
	})
}

func TestBouncesStalledAfterTheDotMakeWayForOtherBounces(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld()
		w.deliver = stallAfterDot
		for n := range 50 {
			w.add(fmt.Sprint("tarpit", n), 1, toDomain, bounce)
		}
		w.start(t)
		advance(time.Second)

		w.add("healthy", 1, toDomain, bounce)
		advance(4 * time.Minute)
		wantTried(t, w, "healthy", 1)
	})
}

// The bounces start as fast, so none of them has to wait for a slot.
func TestBouncesThatBecomeSlowLeaveSlotsForOtherMail(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	synctest.Test(t, func(t *testing.T) {
		w := newWorld()
		w.start(t)
		addToEachDomain := func() {
			for n := range 25 {
				for range maxDomainConcurrency {
					w.add(fmt.Sprint("tarpit", n), 1, toDomain, bounce)
				}
				advance(slowThreshold)
			}
		}
		addToEachDomain()
		w.set(func() { w.deliver = stallAfterDot })
		addToEachDomain()

		w.add("new", 1, toDomain)
		advance(time.Second)
		wantTried(t, w, "new", 1)
	})
}

func TestBouncesAreNotDuplicatedNeedlessly(t *testing.T) {
	for _, tt := range []struct {
		name    string
		route   func(*Job)
		bounces int
	}{
		{name: "domains, within the share", route: toDomain, bounces: defaultMaxDeliveries / bounceShare},
		{name: "next hops, with others waiting", route: toExternal, bounces: 2 * defaultMaxDeliveries / bounceShare},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld()
				w.deliver = stallAfterDot
				for n := range tt.bounces {
					w.add(fmt.Sprint("tarpit", n), 1, tt.route, bounce)
				}
				d := w.start(t)
				advance(20 * time.Minute)

				if got := d.Counts(); got.Uncertain != 0 || int(got.Relayed) != tt.bounces {
					t.Errorf("got %+v, want %d bounces relayed at the first attempt", got, tt.bounces)
				}
			})
		})
	}
}

func TestBouncesReachHonestSlowServersDuringFlood(t *testing.T) {
	for _, tt := range []struct {
		name                string
		beforeDot, afterDot time.Duration
		wantCopies          int
	}{
		{name: "the first MX is dead", beforeDot: 33 * time.Second, wantCopies: 1},
		{name: "the server scans the content", afterDot: 35 * time.Second, wantCopies: 2},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld()
				var copies atomic.Int32
				w.deliver = func(ctx context.Context, a *Attempt) []RecipientResult {
					if a.Destination.Key != "honest" {
						return stallAfterDot(ctx, a)
					}
					if !await.Sleep(ctx, tt.beforeDot) || a.BeginFinalStep() != nil {
						return down(a)
					}
					copies.Add(1)
					if !await.Sleep(ctx, tt.afterDot) {
						results := reply(a, 451, "4.4.2")
						results[0].Uncertain = true
						return results
					}
					return reply(a, 250, "2.0.0")
				}
				w.start(t)
				w.add("honest", 1, toDomain, bounce)
				advance(time.Second)

				// The flood's bounces expire at once, so that their retries
				// don't pile up.
				for n := range 15 * 20 {
					w.add(fmt.Sprint("tarpit", n), 1, toDomain, bounce, func(j *Job) { j.Expires = now() })
					if n >= 10 {
						advance(3 * time.Second)
					}
				}

				if got := int(copies.Load()); got != tt.wantCopies || w.waiting("honest") != 0 {
					t.Errorf("got %d copies and %d queued, want %d and 0", got, w.waiting("honest"), tt.wantCopies)
				}
			})
		})
	}
}

func TestBounceTimeout(t *testing.T) {
	for _, tt := range []struct {
		name     string
		class    class
		attempts []int // for each recipient
		want     time.Duration
	}{
		{name: "first attempt", class: untested, attempts: []int{0}, want: slowBounceTimeout},
		{name: "second attempt", class: slow, attempts: []int{1}, want: longBounceTimeout},
		{name: "third attempt", class: slow, attempts: []int{2}, want: slowBounceTimeout},
		{name: "tenth attempt", class: slow, attempts: []int{9}, want: longBounceTimeout},
		{name: "starts as fast", class: fast, attempts: []int{1}, want: slowBounceTimeout},
		{name: "recipients out of step", class: slow, attempts: []int{1, 2}, want: slowBounceTimeout},
	} {
		var j Job
		for _, n := range tt.attempts {
			j.Recipients = append(j.Recipients, Recipient{Attempts: n})
		}
		if got := bounceTimeout(&j, tt.class); got != tt.want {
			t.Errorf("%s: got %v, want %v", tt.name, got, tt.want)
		}
	}
}
