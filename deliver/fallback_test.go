package deliver

import (
	"context"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// Behaviors of a scripted smart host.
var (
	accepts   = RecipientResult{Reply: mail.Reply{Code: 250}, Remote: "server"}
	throttles = RecipientResult{Reply: mail.Reply{Code: 454, Enhanced: "4.7.0"}, Remote: "server"}
	rejects   = RecipientResult{Reply: mail.Reply{Code: 550}, Rejection: mail.Reply{Code: 550}, Remote: "server"}
	isDown    = RecipientResult{Reply: mail.Reply{Code: 451, Enhanced: "4.4.1", Text: "connection refused"}, Down: true}
)

// hostPair is a smart host and its fallback.
type hostPair struct {
	*relayWorld
	lock     sync.Mutex
	behavior map[string]RecipientResult
	contacts map[string]int
}

func newHostPair(first, second directory.NextHop) *hostPair {
	first.Address, second.Address = firstHost, secondHost
	first.Fallback, second.Fallback = secondHost, firstHost
	p := &hostPair{relayWorld: newRelayWorld(1, first, second), contacts: map[string]int{}}
	p.deliver = func(_ context.Context, a *Attempt) []RecipientResult {
		time.Sleep(100 * time.Millisecond)
		p.lock.Lock()
		defer p.lock.Unlock()
		p.contacts[string(a.Destination.Addr)]++
		return uniformResults(&a.Job, p.behavior[string(a.Destination.Addr)])
	}
	return p
}

func (p *hostPair) behave(first, second RecipientResult) {
	p.lock.Lock()
	defer p.lock.Unlock()
	p.behavior = map[string]RecipientResult{firstHost: first, secondHost: second}
}

// takeContacts returns and resets the number of deliveries to each host.
func (p *hostPair) takeContacts() (first, second int) {
	p.lock.Lock()
	defer p.lock.Unlock()
	defer clear(p.contacts)
	return p.contacts[firstHost], p.contacts[secondHost]
}

func TestFallbackTakesMailUntilSmartHostReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newHostPair(directory.NextHop{}, directory.NextHop{})
		p.behave(isDown, accepts)
		d := p.start(t)
		for range 150 {
			p.queue(firstHost, 1)
			advance(time.Second)
		}
		if first, second := p.takeContacts(); first != 3 || second != 150 || p.results()[mail.Deferred] != 0 {
			t.Errorf("%d and %d deliveries with results %v, want 3, 150 and no deferral", first, second, p.results())
		}
		if st := d.Destinations()[0]; st.Fallback != secondHost || st.FallbackCause != isDown.Reply {
			t.Errorf("the status doesn't report the fallback: %+v", st)
		}
		if o := p.reports[0].Outcomes[0]; !o.ViaFallback {
			t.Errorf("the outcome doesn't mention the fallback: %+v", o)
		}

		p.behave(accepts, accepts)
		advance(time.Minute)
		for range 10 {
			p.queue(firstHost, 1)
			advance(time.Second)
		}
		if first, second := p.takeContacts(); first != 10 || second != 0 || d.Destinations()[0].Fallback != "" {
			t.Errorf("%d and %d deliveries after the recovery, with status %+v", first, second, d.Destinations())
		}
	})
}

func TestFallbackIsNotUsedAfterAReply(t *testing.T) {
	for _, behavior := range []RecipientResult{throttles, rejects} {
		synctest.Test(t, func(t *testing.T) {
			p := newHostPair(directory.NextHop{}, directory.NextHop{})
			p.behave(behavior, accepts)
			p.queue(firstHost, 5)
			p.start(t)
			advance(time.Hour)
			if first, second := p.takeContacts(); first < 5 || second != 0 {
				t.Errorf("%d and %d deliveries after %d", first, second, behavior.Reply.Code)
			}
		})
	}
}

func TestFallbackRejectionsOnlyDefer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newHostPair(directory.NextHop{}, directory.NextHop{})
		p.behave(isDown, rejects)
		p.queue(firstHost, 5, func(j *Job) { j.RetryRejected, j.ToSmartHost = true, true })
		p.start(t)
		advance(time.Minute)
		for _, r := range p.reports {
			if o := r.Outcomes[0]; o.Result != mail.Deferred || o.Held || o.Blame != 0 {
				t.Errorf("got outcome %+v, want a plain deferral", o)
			}
		}

		p.behave(accepts, rejects)
		advance(time.Hour)
		if n := p.results()[mail.Relayed]; n != 5 {
			t.Errorf("the smart host got %d of 5 messages", n)
		}
	})
}

func TestHeldMailNeverGoesToFallback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newHostPair(directory.NextHop{}, directory.NextHop{})
		p.behave(isDown, accepts)
		p.queue(firstHost, 100, func(j *Job) { j.Recipients[0].Held = true })
		p.queue(firstHost, 1)
		p.start(t)
		advance(30 * time.Second)
		if first, second := p.takeContacts(); first != 1 || second != 1 || p.waiting(firstHost) != 100 {
			t.Errorf("%d and %d deliveries with %d messages left, want 1, 1 and 100", first, second, p.waiting(firstHost))
		}

		p.behave(accepts, accepts)
		advance(time.Hour)
		if first, second := p.takeContacts(); first != 100 || second != 0 {
			t.Errorf("%d and %d deliveries after the recovery, want 100 and 0", first, second)
		}
	})
}

func TestExpiredMessageDoesNotTakeHeldRecipientsToFallback(t *testing.T) {
	for name, c := range map[string]struct{ firstHeld, wantContacts, wantReports int }{
		"the later transactions are held":  {firstHeld: maxRecipients, wantContacts: 1, wantReports: 2},
		"all are held, and share a bounce": {firstHeld: 0, wantContacts: 0, wantReports: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newHostPair(directory.NextHop{}, directory.NextHop{})
				p.behave(isDown, throttles)
				p.addFor(firstHost, 3*maxRecipients, func(j *Job) {
					j.Expires = now()
					for i := c.firstHeld; i < len(j.Recipients); i++ {
						j.Recipients[i].Held = true
					}
				})
				p.start(t)
				advance(30 * time.Second)

				_, contacts := p.takeContacts()
				if n := p.results()[mail.Expired]; n != 3*maxRecipients || contacts != c.wantContacts || len(p.reports) != c.wantReports {
					t.Errorf("%d recipients expired in %d reports, after %d deliveries to the fallback", n, len(p.reports), contacts)
				}
			})
		})
	}
}

func TestHeldMailIsSentTogetherAfterAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newHostPair(directory.NextHop{}, directory.NextHop{})
		p.behave(isDown, accepts)
		p.queue(firstHost, 10)
		p.start(t)
		advance(5 * time.Minute)

		p.behave(accepts, accepts)
		p.queue(firstHost, 20, func(j *Job) { j.Recipients[0].Held = true })
		advance(2 * time.Second)
		if got := p.results(); got[mail.Relayed] != 30 || got[mail.Deferred] != 0 {
			t.Errorf("got %v, want 30 relayed and none deferred", got)
		}
	})
}

func TestFallbackHasItsOwnLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newHostPair(directory.NextHop{Rate: "1/1h"}, directory.NextHop{Rate: "6/1m"})
		p.behave(isDown, accepts)
		p.queue(firstHost, 100)
		p.start(t)
		advance(5 * time.Minute)
		if first, second := p.takeContacts(); first != 1 || second != 30 {
			t.Errorf("%d and %d deliveries, want 1 and 30", first, second)
		}
	})
}

func TestFallbackRateCountsItsOwnTransactions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newHostPair(directory.NextHop{}, directory.NextHop{Rate: "1/1s", MaxRecipients: 1})
		p.behave(isDown, accepts)
		for range 30 {
			p.addFor(firstHost, 20)
		}
		p.start(t)
		advance(time.Minute)
		if n := p.results()[mail.Relayed]; n != 60 {
			t.Errorf("relayed to %d recipients, want 60", n)
		}
	})
}

func TestCircuitOpensIfFallbackIsDownToo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newHostPair(directory.NextHop{}, directory.NextHop{})
		p.behave(isDown, isDown)
		p.queue(firstHost, 100)
		d := p.start(t)
		advance(10 * time.Minute)
		if first, second := p.takeContacts(); first != second || first < 10 || first > 15 {
			t.Errorf("%d and %d deliveries, want about one of each per minute", first, second)
		}
		if st := d.Destinations()[0]; st.Failures == 0 || st.Fallback != "" || strings.Count(st.Reply.Text, "refused") != 2 {
			t.Errorf("the status doesn't report both as down: %+v", st)
		}

		p.behave(isDown, accepts)
		advance(2 * time.Minute)
		if n := p.waiting(firstHost); n != 0 {
			t.Errorf("%d messages are waiting although the fallback is back", n)
		}
	})
}

func TestHeldMailOnlyExpiresIfNoMemberCanDeliverIt(t *testing.T) {
	for hasDetour, want := range map[bool]int{true: 0, false: 5} {
		synctest.Test(t, func(t *testing.T) {
			p := newHostPair(directory.NextHop{}, directory.NextHop{})
			p.hasDetour = hasDetour
			p.behave(isDown, accepts)
			p.queue(firstHost, 5, func(j *Job) { j.Recipients[0].Held, j.Expires = true, now().Add(time.Hour) })
			p.start(t)
			advance(90 * time.Minute)
			if n := p.results()[mail.Expired]; n != want {
				t.Errorf("detour %t: %d messages expired, want %d", hasDetour, n, want)
			}
		})
	}
}

func TestHeldMailDoesNotCloseCircuit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newHostPair(directory.NextHop{}, directory.NextHop{})
		p.behave(isDown, isDown)
		p.queue(firstHost, 1)
		p.queue(firstHost, 20, func(j *Job) { j.Recipients[0].Held = true })
		d := p.start(t)
		for range 100 {
			advance(10 * time.Second)
			if st := d.Destinations()[0]; st.Failures == 0 {
				t.Fatalf("both hosts are down, but the status is %+v", st)
			}
		}
	})
}

func TestQueuesTakeTurnsAtASharedHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newHostPair(directory.NextHop{}, directory.NextHop{Rate: "6/1m"})
		p.behave(isDown, accepts)
		p.queue(firstHost, 1000)
		p.start(t)
		advance(time.Minute)
		p.queue(secondHost, 3)
		advance(time.Minute + time.Second)
		if n := p.waiting(secondHost); n != 0 {
			t.Errorf("%d of the fallback's own messages are still waiting", n)
		}
	})
}
