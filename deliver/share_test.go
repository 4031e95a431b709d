package deliver

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

const (
	firstHost  = "smtp://first.example:587"
	secondHost = "smtp://second.example:587"
)

// relayWorld is a world with smart hosts.
type relayWorld struct {
	*world
	hops    sync.Map // directory.NextHop by address
	members atomic.Int64

	hasDetour bool
}

func newRelayWorld(members int64, hops ...directory.NextHop) *relayWorld {
	w := &relayWorld{world: newWorld()}
	w.members.Store(members)
	for _, h := range hops {
		w.hops.Store(h.Address, h)
	}
	return w
}

func (w *relayWorld) start(t *testing.T) *Deliverer {
	c := w.config()
	c.Members = func() int { return int(w.members.Load()) }
	c.HasDetour = func(directory.Addr) bool { return w.hasDetour }
	c.NextHop = func(addr directory.Addr) directory.NextHop {
		h, _ := w.hops.LoadOrStore(addr, directory.NextHop{Address: addr})
		return h.(directory.NextHop)
	}
	d := Start(c)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		d.Stop(ctx)
	})
	return d
}

// queue adds messages with one recipient each for the smart host at addr.
func (w *relayWorld) queue(addr string, messages int, change ...func(*Job)) {
	for range messages {
		w.addFor(addr, 1, change...)
	}
}

func (w *relayWorld) addFor(addr string, recipients int, change ...func(*Job)) {
	to := Destination{Key: mail.QueueRelay.Key(addr), Addr: directory.Addr(addr)}
	w.add(string(to.Key), recipients, append(change, func(j *Job) { j.Destination = to })...)
}

func (w *relayWorld) waiting(addr string) int {
	return w.world.waiting(string(mail.QueueRelay.Key(addr)))
}

func TestMembersShareTheRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newRelayWorld(3, directory.NextHop{Address: firstHost, Rate: "60/1m"})
		w.deliver = func(_ context.Context, a *Attempt) []RecipientResult {
			time.Sleep(4 * time.Second) // longer than the gap between deliveries
			return reply(a, 250, "2.0.0")
		}
		w.queue(firstHost, 1000)
		w.start(t)
		advance(time.Minute)

		for members, want := range map[int64]int{3: 20, 2: 30, 6: 10} {
			w.set(func() { w.members.Store(members) })
			before := w.results()[mail.Relayed]
			advance(time.Minute)
			if got := w.results()[mail.Relayed] - before; got < want-2 || got > want+2 {
				t.Errorf("one of %d members relayed %d messages in a minute, want %d", members, got, want)
			}
		}
		if n := w.results()[mail.Deferred]; n != 0 {
			t.Errorf("%d messages used an attempt while waiting", n)
		}
	})
}

func TestRaisedRateAppliesImmediately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newRelayWorld(1, directory.NextHop{Address: firstHost, Rate: "1/1d"})
		w.queue(firstHost, 10)
		w.start(t)
		advance(time.Second)
		if n := w.waiting(firstHost); n != 9 {
			t.Fatalf("%d messages are waiting, want 9", n)
		}

		w.set(func() { w.hops.Store(directory.Addr(firstHost), directory.NextHop{Address: firstHost, Rate: "30/1m"}) })
		advance(20 * time.Second)
		if n := w.waiting(firstHost); n != 0 {
			t.Errorf("%d messages are still waiting", n)
		}
	})
}

func TestRateCountsTransactions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newRelayWorld(1, directory.NextHop{Address: firstHost, Rate: "1/1s", MaxRecipients: 1})
		w.addFor(firstHost, 100, func(j *Job) { j.MaxRecipients = 1 })
		w.start(t)
		advance(9500 * time.Millisecond)
		if n := w.results()[mail.Relayed]; n != 10 {
			t.Errorf("relayed to %d recipients, want 10", n)
		}
	})
}

func TestMembersShareTheConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newRelayWorld(3, directory.NextHop{Address: firstHost, MaxConnections: 7})
		var open, peak atomic.Int64
		w.deliver = func(_ context.Context, a *Attempt) []RecipientResult {
			peak.Store(max(peak.Load(), open.Add(1)))
			defer open.Add(-1)
			time.Sleep(time.Minute) // long enough to be overtaken
			return reply(a, 250, "2.0.0")
		}
		w.queue(firstHost, 20)
		w.start(t)
		advance(15 * time.Minute)
		if peak.Load() != 2 || w.waiting(firstHost) != 0 {
			t.Errorf("%d connections at once and %d messages left, want 2 and 0", peak.Load(), w.waiting(firstHost))
		}
	})
}

func TestLimitsDoNotDelayOtherQueues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const news = firstHost + "#news"
		w := newRelayWorld(3, directory.NextHop{Address: news, Rate: "1/1h"}, directory.NextHop{Address: secondHost, Rate: "1/1h"})
		w.queue(news, 500)
		w.queue(firstHost, 5)
		for range 5 {
			w.add("db/DB1", 1, func(j *Job) { j.Destination.Addr = secondHost })
		}
		w.start(t)
		advance(time.Second)
		if news, others := w.waiting(news), w.waiting(firstHost)+w.world.waiting("db/DB1"); news != 499 || others != 0 {
			t.Errorf("%d newsletters and %d other messages are waiting, want 499 and 0", news, others)
		}
	})
}
