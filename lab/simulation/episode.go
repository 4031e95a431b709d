package simulation

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

// The storms of Run show that no mail is lost, but not that mail flows while a fault lasts. An episode shows that. It
// gives a healthy boundary with default parameters one fault, and does not repair the fault until the check is over.

// Episode names a fault, and the member that gets it.
type Episode struct {
	Fault    string
	OnLeader bool // otherwise on a follower that the seed chooses, which may be the witness
}

// String returns a name that can be part of the name of a test.
func (e Episode) String() string {
	if e.OnLeader {
		return e.Fault + "/leader"
	}
	return e.Fault + "/follower"
}

// Episodes returns all episodes.
func Episodes() (all []Episode) {
	for _, name := range slices.Sorted(maps.Keys(lastingFaults)) {
		all = append(all, Episode{Fault: name, OnLeader: true})
		if !lastingFaults[name].hitsAll {
			all = append(all, Episode{Fault: name})
		}
	}
	return all
}

// EpisodeResult reports how long mail has waited in an episode, and the promises that were broken.
type EpisodeResult struct {
	Accepting  time.Duration // from the fault until the healthy members accepted each message promptly again
	Refused    int           // messages that the healthy members did not accept at the only attempt
	Delivering time.Duration // the longest time from the 250 of a message until the mailbox server had it
	Queued     time.Duration // that time for a deferred message that the member had in its queue when it got the fault
	Violations []string
}

// scene is a running episode.
type scene struct {
	*world
	victim *machine
	failed []*machine    // members that may refuse mail; if it is empty, any one member may
	over   chan struct{} // closed when the fault is repaired
	image  image         // see images.go
}

// RunEpisode simulates one episode, in which clients send mail for o.Length after the fault has begun. It must
// be called in a testing/synctest bubble.
func RunEpisode(o Options, e Episode) (r EpisodeResult) {
	o.episode = e.Fault
	s := &scene{world: newWorld(o), over: make(chan struct{})}
	if err := s.play(e, &r); err != nil {
		s.violate("%v", err)
	}
	s.killAll()
	r.Violations = s.violations
	return r
}

func (s *scene) play(e Episode, r *EpisodeResult) error {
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
	time.Sleep(s.between(3*time.Second, 8*time.Second))
	var queued []*letter
	if s.victim.role.isWitness {
		s.failed = []*machine{s.victim}
	} else {
		queued = append(queued, clients.queueLetter(s.victim))
	}

	s.event("%s: %s", e, s.victim.name)
	began := time.Now()
	fault.begin(s)
	time.Sleep(s.Length)
	clients.stop()
	healthy := clients.findHealthy(s.failed, began)
	r.Accepting = clients.checkAccepting(healthy, began)
	refused := clients.findRefused(healthy)
	r.Refused = len(refused)
	if len(refused) > 0 && !e.OnLeader && !fault.mayRefuse {
		s.violate("healthy members rejected %d messages with no election; %s got: %v", len(refused), refused[0].field, refused[0].err)
	}
	r.Delivering = clients.checkDelivering(slices.Concat(clients.byMember...)...)
	r.Queued = clients.checkDelivering(queued...)
	if fault.check != nil {
		fault.check(s)
	}

	s.event("fault cleared")
	close(s.over)
	s.removeIntruder()
	s.heal()
	if err := s.waitFor("all members vote and accept mail after the fault is cleared", settleTime, s.isWhole); err != nil {
		return err
	}
	s.checkPlaces()
	return nil
}

// choose returns the leader, or a random follower.
func (w *world) choose(leader bool) *machine {
	id, _ := w.machines[0].process().engine.Node().Leader()
	hasOtherRole := func(m *machine) bool { return (m.row().ID == id) != leader }
	candidates := slices.DeleteFunc(slices.Clone(w.machines), hasOtherRole)
	return candidates[w.number(len(candidates))]
}

// between draws a duration.
func (w *world) between(least, most time.Duration) time.Duration {
	return least + time.Duration(w.number(int(most-least)))
}

// isWhole reports whether every member accepts mail and may vote. It starts members that have stopped.
func (w *world) isWhole() bool {
	for _, m := range w.machines {
		w.restart(m)
	}
	allVote := true
	w.forEachProcess(func(p *process) {
		reason, _ := p.port.greeter.Limits()
		allVote = allVote && reason == ""
	})
	return allVote && w.ready()
}

// kill ends the process of a machine, if it has one.
func (m *machine) kill() {
	if p := m.process(); p != nil {
		p.crash()
	}
}

// killAll ends all processes, and waits for their goroutines.
func (w *world) killAll() {
	for _, m := range w.machines {
		m.kill()
	}
	w.tasks.Wait()
	w.net.tasks.Wait()
}
