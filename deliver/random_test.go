package deliver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/await"
	"mailraft/internal/mail"
)

// Servers, the lease and reports fail at random for a while. Every recipient
// must end up with exactly one final outcome, a message must never be resent to
// a recipient that the server has accepted it for, and no limit may be
// exceeded.
func TestRandomFailures(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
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

// A problem affects some or all of the mail for one destination.
type problem struct {
	key         string
	wholeServer bool // otherwise, only transactions that include slowMailbox or its subaddresses
	maxMessages int
	deliver     func(context.Context, *Attempt) []RecipientResult
}

func hangInFinalStep(ctx context.Context, a *Attempt) []RecipientResult {
	_ = a.BeginFinalStep() // the lease is always valid here
	await.Sleep(ctx, 4*time.Minute)
	return uniformResults(&a.Job, RecipientResult{Reply: mail.Reply{Code: 451, Enhanced: "4.4.2"}, Uncertain: true})
}

func greet421(_ context.Context, a *Attempt) []RecipientResult {
	return uniformResults(&a.Job, RecipientResult{Reply: mail.Reply{Code: 451, Enhanced: "4.4.1"}, Down: true, Busy: true})
}

// Whatever is queued for a party with a problem, other mail must get through
// within a minute, and we must not keep reconnecting to that party.
func TestRandomProblemDoesNotHoldUpOtherMail(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	for name, p := range map[string]problem{
		"silent smarthost":       {key: "relay", wholeServer: true, maxMessages: 40, deliver: silent},
		"stalled smarthost":      {key: "relay", wholeServer: true, maxMessages: 40, deliver: hangInFinalStep},
		"stalled mailbox server": {key: "db1", wholeServer: true, maxMessages: 40, deliver: hangInFinalStep},
		"421 from smarthost":     {key: "relay", wholeServer: true, maxMessages: 40, deliver: greet421},
		"421 from domain":        {key: "domain", wholeServer: true, maxMessages: 40, deliver: greet421},
		"locked mailbox":         {key: "db1", maxMessages: 25, deliver: hangInFinalStep},
		"slow message":           {key: "relay", maxMessages: 1, deliver: hangInFinalStep},
	} {
		for seed := range uint64(10) {
			t.Run(fmt.Sprint(name, "/", seed), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { p.run(t, rand.New(rand.NewPCG(seed, 2))) })
			})
		}
	}
}

// addToUsers queues a message for the first n users at a destination.
func (w *world) addToUsers(key string, n int, change ...func(*Job)) *Job {
	route := func(j *Job) {
		for i := range j.Recipients {
			j.Recipients[i].Address = fmt.Sprintf("r%d@%s.test", i, key)
		}
		switch key {
		case "relay":
			toExternal(j)
		case "domain":
			toAddress("mx:domain.test")(j)
		}
	}
	return w.add(key, n, slices.Insert(change, 0, route)...)
}

func (p problem) run(t *testing.T, rng *rand.Rand) {
	pick := func(choices ...int) int { return choices[rng.IntN(len(choices))] }
	var started, refuseNext atomic.Bool
	var connections, failed atomic.Int64
	refusesWith421 := rng.IntN(2) == 0

	w := newWorld()
	w.limitsMailboxes = true
	w.deliver = func(ctx context.Context, a *Attempt) []RecipientResult {
		time.Sleep(time.Duration(10+connections.Add(1)*7%10) * time.Millisecond)
		isAffected := p.wholeServer || slices.ContainsFunc(a.Recipients, func(r Recipient) bool { return strings.HasPrefix(r.Address, "slow") })
		switch {
		case !started.Load() || string(a.Destination.Key) != p.key:
		case isAffected:
			if failed.Add(1) > 1000 {
				<-ctx.Done() // don't let a reconnect loop run until the test times out
			}
			return p.deliver(ctx, a)
		case refuseNext.Swap(false):
			results := down(a)
			results[0].Busy = refusesWith421
			return results
		}
		_ = a.BeginFinalStep() // the lease is always valid here
		return reply(a, 250, "2.0.0")
	}
	d := w.start(t)

	// Earlier mail determines each destination's class and concurrency.
	keys := []string{"db1", "db2", "relay", "domain"}
	for _, key := range keys {
		for range pick(0, 3, maxConcurrency) {
			w.addToUsers(key, 1)
		}
	}
	advance(time.Second)

	started.Store(true)
	messages, size, limit := 1+rng.IntN(p.maxMessages), pick(1, 7, 100, 250), pick(0, 0, 0, 5)
	position, expired := rng.IntN(size), pick(0, 3)
	usesSubaddresses := rng.IntN(2) == 0
	for n := range messages {
		w.addToUsers(p.key, size, func(j *Job) {
			j.Recipients[position].Address, j.MaxRecipients = slowMailbox, limit
			if usesSubaddresses {
				j.Recipients[position].Address = strings.Replace(slowMailbox, "@", fmt.Sprintf("+%d@", n), 1)
			}
			if n < expired {
				j.Expires = now()
			}
		})
	}
	advance(time.Duration(pick(1, 20)) * time.Second)

	if p.wholeServer {
		keys = slices.DeleteFunc(keys, func(key string) bool { return key == p.key })
	}
	const minutes = 6
	for minute := range minutes {
		refuseNext.Store(minute == 2)
		var unrelated []*Job
		for _, key := range keys {
			unrelated = append(unrelated, w.addToUsers(key, pick(1, 1, 3, 120)))
		}
		advance(time.Minute)

		w.set(func() {
			for _, j := range unrelated {
				if n := len(j.Recipients); n > 0 {
					t.Fatalf("minute %d: %d recipients at %s are held up by %d messages to %d recipients (limit %d)",
						minute, n, j.Destination.Key, messages, size, limit)
				}
			}
		})
		d.mu.Lock()
		n := max(d.localSlots.inFlight, d.externalSlots.inFlight)
		d.mu.Unlock()
		if n > maxInFlightRecipients+reserveRecipients {
			t.Fatalf("%d recipients are in flight in one pool", n)
		}
	}

	// Each transaction of an expired message gets a last attempt.
	lastAttempts := expired * (1 + size/cmp.Or(limit, maxRecipients))
	if n, most := int(failed.Load()), minutes*maxConcurrency+lastAttempts; n > most {
		t.Errorf("%d failed connections, want at most %d", n, most)
	}
}
