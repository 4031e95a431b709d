package simulation

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// This file runs a simulation with random faults from start to finish, and
// collects its statistics.

// counts accumulates a run's statistics. It is safe for concurrent use.
type counts struct {
	acked     atomic.Int64 // messages acknowledged
	rejected  atomic.Int64 // attempts that the client knows were rejected
	delivered atomic.Int64 // recipients delivered to the mailbox server
	crashes   atomic.Int64
	stops     atomic.Int64 // processes that exited on a fatal error
	marks     atomic.Int64 // state hash comparisons
	takeovers atomic.Int64 // times a member was declared down
	snapshots atomic.Int64 // snapshots installed
	bounces   atomic.Int64 // bounces delivered
	reads     atomic.Int64 // linearizable single-message reads

	mu         sync.Mutex
	faults     map[string]int
	duplicates map[string]int // keyed by cause
}

func (c *counts) countFault(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.faults == nil {
		c.faults = map[string]int{}
	}
	c.faults[name]++
}

func (c *counts) countDuplicate(why string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.duplicates == nil {
		c.duplicates = map[string]int{}
	}
	c.duplicates[why]++
}

// classifyDuplicate counts a duplicate delivery under its cause.
// deliveryChecker has already verified that the first delivery's outcome wasn't
// yet in the state when the second one started.
func (c *counts) classifyDuplicate(first delivery, second *process) {
	switch {
	case first.uncertain:
		c.countDuplicate("the reply was lost")
	case first.by.dead():
		c.countDuplicate("the delivering member crashed")
	case first.by != second:
		c.countDuplicate("the delivering member was declared down")
	default:
		c.countDuplicate("UNEXPLAINED: delivered again by the same process")
	}
}

// Result holds a run's statistics and any guarantees that were violated.
type Result struct {
	VirtualTime time.Duration
	Acked       int64
	Rejected    int64 // attempts rejected by a running member
	Delivered   int64
	Crashes     int64
	Stops       int64
	Marks       int64
	Takeovers   int64
	Snapshots   int64
	Bounces     int64
	Reads       int64
	Faults      map[string]int
	Duplicates  map[string]int
	Violations  []string
}

// String returns a one-line summary of the statistics.
func (r Result) String() string {
	faults := 0
	for _, n := range r.Faults {
		faults += n
	}
	var duplicates []string
	for _, why := range slices.Sorted(maps.Keys(r.Duplicates)) {
		duplicates = append(duplicates, fmt.Sprintf("%d (%s)", r.Duplicates[why], why))
	}
	var done []string
	for _, change := range memberChanges {
		if n := r.Faults[change]; n > 0 {
			done = append(done, fmt.Sprintf("%d × %s", n, change))
		}
	}
	return fmt.Sprintf("%v virtual, %d acknowledged, %d rejected, %d delivered, %d faults (%s), %d crashes, %d stops, %d takeovers, %d snapshots, %d bounces, %d marks, %d reads; duplicates: %s",
		r.VirtualTime.Round(time.Second), r.Acked, r.Rejected, r.Delivered, faults, strings.Join(done, ", "),
		r.Crashes, r.Stops, r.Takeovers, r.Snapshots, r.Bounces, r.Marks, r.Reads, strings.Join(duplicates, ", "))
}

// Run simulates a cluster under random faults for o.Length, then clears the
// faults and checks that no mail was lost. It must be called inside a
// testing/synctest bubble.
func Run(o Options) Result {
	w := newWorld(o)
	if err := w.createBoundary(); err != nil {
		w.violate("%v", err)
	} else {
		w.runClients()
		w.heal()
		w.ops.finish()
		// With a safeguard disabled, one violation is enough to prove that the
		// checks work, so we can skip the rest.
		if w.Without == "" || !w.hasViolations() {
			w.check()
		}
	}
	for _, m := range w.machines {
		m.stop()
	}
	w.tasks.Wait()
	w.net.tasks.Wait()
	c := &w.count
	return Result{
		VirtualTime: time.Since(w.began),
		Acked:       c.acked.Load(),
		Rejected:    c.rejected.Load(),
		Delivered:   c.delivered.Load(),
		Crashes:     c.crashes.Load(),
		Stops:       c.stops.Load(),
		Marks:       c.marks.Load(),
		Takeovers:   c.takeovers.Load(),
		Snapshots:   c.snapshots.Load(),
		Bounces:     c.bounces.Load(),
		Reads:       c.reads.Load(),
		Faults:      c.faults,
		Duplicates:  c.duplicates,
		Violations:  w.violations,
	}
}

// runClients injects faults for w.Length while running the clients, readers,
// continuous checks and membership changes.
func (w *world) runClients() {
	if w.Without == "sync" {
		for _, m := range w.machines {
			m.currentDisk().setFault(diskUnsafe)
		}
	}
	stop := make(chan struct{})
	var work sync.WaitGroup
	for n := range w.Clients {
		work.Go(func() { w.runClient(n, stop) })
	}
	for n := range numReaders {
		work.Go(func() { w.runReader(n, stop) })
	}
	work.Go(func() { w.watchInvariants(stop) })
	work.Go(func() { w.watchStates(stop) })
	work.Go(func() { w.restartStopped(stop) })
	if w.Only == "" {
		w.ops.wg.Go(func() { w.ops.run(stop) })
	}
	f := &faultInjector{world: w, rng: rand.New(rand.NewPCG(uint64(w.Seed), 0)), stop: stop, end: time.Now().Add(w.Length)}
	f.run()
	close(stop)
	work.Wait()
}
