package simulation

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

// Run shows that random faults don't lose mail, but not that mail keeps flowing
// during a fault. Scenarios cover that. Each one injects a single fault into a
// healthy cluster with default parameters, and leaves it in place until the
// checks are done.

// A Scenario specifies a long-lasting fault and which member it affects.
type Scenario struct {
	Fault    string
	OnLeader bool // if false, the seed picks a follower, possibly the witness
}

// String returns a name suitable for a subtest, such as "slow-disk/leader".
func (e Scenario) String() string {
	if e.OnLeader {
		return e.Fault + "/leader"
	}
	return e.Fault + "/follower"
}

// Scenarios returns every scenario, sorted by fault name.
func Scenarios() (all []Scenario) {
	for _, name := range slices.Sorted(maps.Keys(lastingFaults)) {
		all = append(all, Scenario{Fault: name, OnLeader: true})
		if !lastingFaults[name].affectsAll {
			all = append(all, Scenario{Fault: name})
		}
	}
	return all
}

// ScenarioResult reports how a scenario's fault affected mail flow, and any
// guarantees that were violated.
type ScenarioResult struct {
	Outage              time.Duration // from the fault until healthy members were consistently accepting mail promptly again
	Rejected            int           // messages that healthy members didn't accept; there are no retries
	MaxDeliveryDelay    time.Duration // longest time from a 250 reply until the message reached the mailbox server
	QueuedDeliveryDelay time.Duration // the same, for a deferred message already in the victim's queue when the fault began
	Violations          []string
}

// scenarioRun holds the state of a running scenario.
type scenarioRun struct {
	*world
	victim  *machine
	failed  []*machine    // members allowed to reject mail; if empty, any one member may reject it
	cleared chan struct{} // closed when the fault is cleared
	image   image         // disk image for the intruder; see images.go
}

// RunScenario simulates e, with clients sending mail for o.Length after the
// fault begins. It must be called inside a testing/synctest bubble.
func RunScenario(o Options, e Scenario) (r ScenarioResult) {
	o.scenario = e.Fault
	s := &scenarioRun{world: newWorld(o), cleared: make(chan struct{})}
	if err := s.play(e, &r); err != nil {
		s.violate("%v", err)
	}
	s.killAll()
	r.Violations = s.violations
	return r
}

func (s *scenarioRun) play(e Scenario, r *ScenarioResult) error {
	fault := lastingFaults[e.Fault]
	if err := s.createBoundary(); err != nil {
		return err
	}
	s.victim = s.choose(e.OnLeader)
	for fault.needsMail && s.victim.role.isWitness {
		s.victim = s.choose(e.OnLeader)
	}
	if fault.prepare != nil {
		if err := fault.prepare(s); err != nil {
			return fmt.Errorf("prepare the fault: %w", err)
		}
	}
	clients := s.startTraffic()
	time.Sleep(s.randomDuration(3*time.Second, 8*time.Second))
	var queued []*testMessage
	if s.victim.role.isWitness {
		s.failed = []*machine{s.victim}
	} else {
		queued = append(queued, clients.queueDeferred(s.victim))
	}

	s.event("%s: %s", e, s.victim.name)
	began := time.Now()
	fault.begin(s)
	time.Sleep(s.Length)
	clients.stop()
	healthy := clients.healthyMembers(s.failed, began)
	r.Outage = clients.checkAccepting(healthy, began)
	rejected := clients.rejectedBy(healthy)
	r.Rejected = len(rejected)
	if len(rejected) > 0 && !e.OnLeader && !fault.mayReject {
		s.violate("healthy members rejected %d messages with no election; %s got: %v",
			len(rejected), rejected[0].messageID, rejected[0].err)
	}
	r.MaxDeliveryDelay = clients.checkDelivering(slices.Concat(clients.byMember...)...)
	r.QueuedDeliveryDelay = clients.checkDelivering(queued...)
	if fault.check != nil {
		fault.check(s)
	}

	s.event("fault cleared")
	close(s.cleared)
	s.removeIntruder()
	s.heal()
	if err := s.waitFor("all members vote and accept mail after the fault is cleared", settleTimeout, s.isRecovered); err != nil {
		return err
	}
	s.checkPlacement()
	return nil
}

// choose returns the leader if leader is set, and a random follower otherwise.
func (w *world) choose(leader bool) *machine {
	id, _ := w.machines[0].process().engine.Node().Leader()
	hasOtherRole := func(m *machine) bool { return (m.row().ID == id) != leader }
	candidates := slices.DeleteFunc(slices.Clone(w.machines), hasOtherRole)
	return candidates[w.randIntN(len(candidates))]
}

// randomDuration returns a random duration in [least, most).
func (w *world) randomDuration(least, most time.Duration) time.Duration {
	return least + time.Duration(w.randIntN(int(most-least)))
}

// isRecovered restarts any stopped members, then reports whether every member
// is ready and allowed to vote.
func (w *world) isRecovered() bool {
	for _, m := range w.machines {
		w.restart(m)
	}
	allVote := true
	w.forEachProcess(func(p *process) {
		reason, _ := p.port.greeter.Restriction()
		allVote = allVote && reason == ""
	})
	return allVote && w.ready()
}

// kill crashes m's process if it's running.
func (m *machine) kill() {
	if p := m.process(); p != nil {
		p.crash()
	}
}

// killAll crashes every process and waits for their goroutines to exit.
func (w *world) killAll() {
	for _, m := range w.machines {
		m.kill()
	}
	w.tasks.Wait()
	w.net.tasks.Wait()
}
