package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"mailraft/internal/mail"
)

// declareMembers declares members down and up while h is the leader, as package
// leader does in production.
func (h *host) declareMembers() {
	n := h.node
	n.OnLeader(func(ctx context.Context, term uint64) {
		for ctx.Err() == nil {
			for _, id := range n.Overdue(h.w.span) {
				if n.BlockLeases(id) {
					h.proposeUntilKnown(ctx, n, term, testEntry(kindDown, uint64(id), term))
				}
				n.AllowLeases(id)
			}
			index, _ := h.machine.Applied()
			for _, r := range n.Heartbeats() {
				if h.machine.isDown(r.Member) && n.clock.SinceBoot()-r.At < 3*second && !r.Stalled && r.Applied+5 > index {
					h.proposeUntilKnown(ctx, n, term, testEntry(kindUp, uint64(r.Member)))
				}
			}
			select {
			case <-time.After(100 * time.Millisecond):
			case <-ctx.Done():
			}
		}
	})
}

// proposeUntilKnown retries a proposal until its outcome is known or the term ends.
func (h *host) proposeUntilKnown(ctx context.Context, n *Node, term uint64, entry []byte) {
	for ctx.Err() == nil {
		_, err := n.ProposeTerm(ctx, term, entry)
		var none *NoQuorumError
		if err == nil || errors.As(err, &none) && !none.Unknown {
			return
		}
	}
}

// leaseChecker checks every member's lease against the log. It enforces two
// rules:
//
//   - A member must not hold a valid lease between the moment any host first
//     declares it down and the moment any host first declares it up.
//   - No two members with valid leases may both own the same message according
//     to their local states.
type leaseChecker struct {
	w     *world
	mu    sync.Mutex
	last  map[mail.MemberID]uint64 // index of the latest entry about each member
	down  map[mail.MemberID]bool
	downs int
	good  int // checks that found a valid lease
	bad   map[string]bool
}

func (r *leaseChecker) checkLeases(ctx context.Context) {
	for _, h := range r.w.hosts {
		h.machine.mu.Lock()
		h.machine.onChange = r.onChange
		h.machine.mu.Unlock()
	}
	r.w.tasks.Go(func() {
		for ctx.Err() == nil {
			r.checkOnce()
			time.Sleep(10 * time.Millisecond)
		}
	})
}

func (r *leaseChecker) onChange(id mail.MemberID, down bool, index uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if index <= r.last[id] {
		return // another host applied it first
	}
	if down && !r.down[id] {
		r.downs++
	}
	r.last[id], r.down[id] = index, down
	r.w.tasks.Go(r.checkOnce) // check immediately, but without holding the machine's lock
}

func (r *leaseChecker) checkOnce() {
	var deliverer [6]mail.MemberID
	for i, h := range r.w.hosts {
		n := r.w.node(i)
		if n == nil {
			continue
		}
		// A member may legitimately come up during the check, so it only counts if it's
		// down both before and after. Read the owners last, as a delivery does.
		before := r.isDown(h.id)
		if n.Lease().Remaining() <= 0 {
			continue
		}
		owners := h.machine.owners()
		r.mu.Lock()
		r.good++
		if before && r.down[h.id] {
			r.bad[fmt.Sprintf("member %v has a lease, but is down since index %d", h.id, r.last[h.id])] = true
		}
		for m, owner := range owners {
			if owner == h.id && deliverer[m] != 0 {
				r.bad[fmt.Sprintf("members %v and %v can both deliver message %d", deliverer[m], h.id, m)] = true
			}
			if owner == h.id {
				deliverer[m] = h.id
			}
		}
		r.mu.Unlock()
	}
}

func (r *leaseChecker) isDown(id mail.MemberID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.down[id]
}

// Links fail in one or both directions, messages are delayed, members and their
// state machines stop, and boot clocks drift apart by 2%. A member that is down
// must never hold a lease, and every member must hold one once the faults end.
func TestNoLeaseWhileDown(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for seed := range uint64(3) {
		for _, span := range []time.Duration{6 * second, 30 * second} {
			t.Run(fmt.Sprintf("%d/%v", seed, span), func(t *testing.T) {
				inWorldOf(t, 3, seed, span, func(w *world) {
					r := &leaseChecker{w: w, last: map[mail.MemberID]uint64{}, down: map[mail.MemberID]bool{}, bad: map[string]bool{}}
					ctx, cancel := context.WithCancel(context.Background())
					r.checkLeases(ctx)
					for _, h := range w.hosts {
						h.started = h.declareMembers
						h.declareMembers()
						w.tasks.Go(func() { w.traffic(ctx, h) })
					}
					w.isolate(w.leader()) // at least one takeover
					time.Sleep(2*span + MaxLease)
					w.chaos(ctx, 5*time.Minute)
					w.heal()
					time.Sleep(3 * time.Minute)
					for i, h := range w.hosts {
						if r.isDown(h.id) || !w.node(i).Lease().Valid() {
							t.Errorf("host %d has no lease after the faults ended; down: %t", i, r.isDown(h.id))
						}
					}
					cancel()
					if len(r.bad) > 0 {
						t.Errorf("leases: %v", r.bad)
					}
					if r.downs == 0 || r.good == 0 {
						t.Errorf("the test found no takeover or no lease: %d members went down, %d leases were valid", r.downs, r.good)
					}
					t.Logf("%d members went down, %d leases were valid", r.downs, r.good)
				})
			})
		}
	}
}

// traffic proposes entries continuously until ctx is done.
func (w *world) traffic(ctx context.Context, h *host) {
	for key := uint64(h.i + 1); ctx.Err() == nil; key += 3 {
		if n := w.node(h.i); n != nil {
			attempt, cancel := context.WithTimeout(ctx, 5*second)
			_, _ = n.Propose(attempt, testEntry(kindAdd, key)) // it may fail
			cancel()
		}
		time.Sleep(200 * time.Millisecond)
	}
}

// chaos injects random faults for the given duration.
func (w *world) chaos(ctx context.Context, length time.Duration) {
	for end := time.Now().Add(length); time.Now().Before(end); {
		w.mu.Lock()
		h, what := w.hosts[w.rng.IntN(len(w.hosts))], w.rng.IntN(8)
		pause := time.Duration(w.rng.Int64N(int64(2 * w.span)))
		slow := time.Duration(w.rng.Int64N(int64(4 * second)))
		w.mu.Unlock()
		switch what {
		case 0, 1:
			w.isolate(h)
		case 2: // only in one direction
			w.mu.Lock()
			w.cuts[[2]int{h.i, (h.i + 1) % len(w.hosts)}] = true
			w.mu.Unlock()
		case 3:
			w.slowTo(slow)
		case 4:
			h.stop()
			time.Sleep(pause / 2)
			h.start()
		case 5:
			release := h.machine.pause()
			time.Sleep(pause)
			release()
		default:
			w.heal()
		}
		time.Sleep(pause)
	}
}
