package deliver

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail"
)

// Servers, the lease and reports fail at random for a while. Every recipient
// must end up with exactly one final outcome, a message must never be resent to
// a recipient that the server has accepted it for, and no limit may be
// exceeded.
func TestRandomFailures(t *testing.T) {
	if testing.Short() {
		t.Skip("repeats one thing for seconds")
	}

	for seed := range uint64(20) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { randomRun(t, rand.New(rand.NewPCG(seed, 1))) })
		})
	}
}

type randomServers struct {
	rng     lockedRand
	mu      sync.Mutex
	calm    bool           // stop injecting failures
	taken   map[string]int // delivery count by message and recipient
	running map[string]int
	fail    func(string, ...any)
}

// lockedRand is a random number generator that's safe for concurrent use.
type lockedRand struct {
	mu  sync.Mutex
	rng *rand.Rand
}

func (d *lockedRand) intN(n int) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.rng.IntN(n)
}

func (c *randomServers) isCalm() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.calm
}

func (c *randomServers) deliver(ctx context.Context, a *Attempt) []RecipientResult {
	c.mu.Lock()
	key := string(a.Destination.Key)
	if c.running[key]++; c.running[key] > maxConcurrency {
		c.fail("%d deliveries at once to %s", c.running[key], key)
	}
	behaviour, pause := c.rng.intN(12), time.Duration(c.rng.intN(3000))*time.Millisecond
	if c.calm {
		behaviour, pause = 11, 0
	}
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		c.running[key]--
		c.mu.Unlock()
	}()
	time.Sleep(pause)
	switch behaviour {
	case 0:
		panic("unexpected")
	case 1, 2, 3:
		return down(a)
	case 4:
		return reply(a, 451, "4.2.0")
	case 5:
		return reply(a, 550, "5.1.1")
	case 6:
		return nil
	}
	if a.BeginFinalStep() != nil {
		return make([]RecipientResult, len(a.Recipients))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	answers := reply(a, 250, "")
	for i, r := range a.Recipients {
		if behaviour == 7 && i%2 == 1 {
			answers[i].Reply.Code = 452
			continue
		}
		recipient := a.ID.String() + "/" + fmt.Sprint(r.Index)
		if c.taken[recipient]++; c.taken[recipient] > 1 {
			c.fail("%s was delivered %d times", recipient, c.taken[recipient])
		}
	}
	return answers
}

func randomRun(t *testing.T, rng *rand.Rand) {
	w := newWorld()
	c := &randomServers{rng: lockedRand{rng: rng}, taken: map[string]int{}, running: map[string]int{}, fail: t.Errorf}
	w.deliver = c.deliver
	w.report = func([]mail.AttemptResult) error {
		if !c.isCalm() && c.rng.intN(3) == 0 {
			return errors.New("no quorum")
		}
		return nil
	}
	d := w.start(t)
	recipients := 0
	for range 200 {
		n := 1 + c.rng.intN(5)
		w.add(fmt.Sprint("db", c.rng.intN(4)), n)
		recipients += n
		if c.rng.intN(10) == 0 {
			w.set(func() { w.lease = c.rng.intN(3) > 0 })
		}
		advance(time.Duration(c.rng.intN(2000)) * time.Millisecond)
		if s := d.status(); s.Open > maxInFlightRecipients || s.Running > defaultMaxDeliveries {
			t.Fatalf("limits exceeded: %+v", s)
		}
	}
	c.mu.Lock()
	c.calm = true
	c.mu.Unlock()
	w.set(func() { w.lease = true })
	advance(2 * time.Hour)
	final := map[string]int{}
	for _, r := range w.reports {
		for _, o := range r.Outcomes {
			if o.Result.Final() {
				final[r.ID.String()+"/"+fmt.Sprint(o.Recipient)]++
			}
		}
	}
	for recipient, n := range final {
		if n != 1 {
			t.Errorf("%s has %d final outcomes", recipient, n)
		}
	}
	if len(final) != recipients {
		t.Errorf("%d of %d recipients are finished", len(final), recipients)
	}
	wantIdle(t, d)
}
