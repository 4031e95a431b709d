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

// This file runs one simulation from its start to its result, and counts the faults and the duplicates on the way.

// counts holds the statistics of a run.
type counts struct {
	acked     atomic.Int64 // messages acknowledged
	refused   atomic.Int64 // attempts that the client knows were refused
	delivered atomic.Int64 // recipients delivered to the mailbox server
	crashes   atomic.Int64
	stops     atomic.Int64 // processes that stopped because of an error
	marks     atomic.Int64 // comparisons of state hashes
	takeovers atomic.Int64 // members that were declared down
	snapshots atomic.Int64 // installed
	notices   atomic.Int64 // non-delivery reports that arrived
	reads     atomic.Int64 // linearizable reads of one message

	mu         sync.Mutex
	faults     map[string]int
	duplicates map[string]int // duplicates by cause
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

// classifyDuplicate records why the mailbox server received a message again. The referee
// has already checked that the outcome of the first delivery was not yet in the
// state when the second one began.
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

// Result reports the statistics of a run and the guarantees that were broken.
type Result struct {
	Virtual    time.Duration
	Acked      int64
	Refused    int64 // attempts that a running member has refused
	Delivered  int64
	Crashes    int64
	Stops      int64
	Marks      int64
	Takeovers  int64
	Snapshots  int64
	Notices    int64
	Reads      int64
	Faults     map[string]int
	Duplicates map[string]int
	Violations []string
}

// String formats the statistics in one line.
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
		r.Virtual.Round(time.Second), r.Acked, r.Refused, r.Delivered, faults, strings.Join(done, ", "),
		r.Crashes, r.Stops, r.Takeovers, r.Snapshots, r.Notices, r.Marks, r.Reads, strings.Join(duplicates, ", "))
}

// Run simulates one boundary. It must be called in a testing/synctest bubble.
func Run(o Options) Result {
	w := newWorld(o)
	if err := w.createBoundary(); err != nil {
		w.violate("%v", err)
	} else {
		w.runClients()
		w.heal()
		w.ops.finish()
		// Without a safeguard, one violation proves that the checks notice it.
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
		Virtual:    time.Since(w.began),
		Acked:      c.acked.Load(),
		Refused:    c.refused.Load(),
		Delivered:  c.delivered.Load(),
		Crashes:    c.crashes.Load(),
		Stops:      c.stops.Load(),
		Marks:      c.marks.Load(),
		Takeovers:  c.takeovers.Load(),
		Snapshots:  c.snapshots.Load(),
		Notices:    c.notices.Load(),
		Reads:      c.reads.Load(),
		Faults:     c.faults,
		Duplicates: c.duplicates,
		Violations: w.violations,
	}
}

// runClients runs clients, readers and checks while faults are injected.
func (w *world) runClients() {
	if w.Without == "sync" {
		for _, m := range w.machines {
			m.device().set(diskUnsafe)
		}
	}
	stop := make(chan struct{})
	var work sync.WaitGroup
	for n := range w.Clients {
		work.Go(func() { w.client(n, stop) })
	}
	for n := range readers {
		work.Go(func() { w.reader(n, stop) })
	}
	work.Go(func() { w.watch(stop) })
	work.Go(func() { w.compare(stop) })
	work.Go(func() { w.restartStopped(stop) })
	if w.Only == "" {
		w.ops.wg.Go(func() { w.ops.run(stop) })
	}
	f := &faults{world: w, rng: rand.New(rand.NewPCG(uint64(w.Seed), 0)), stop: stop, end: time.Now().Add(w.Length)}
	f.run()
	close(stop)
	work.Wait()
}
