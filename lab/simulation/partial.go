package simulation

import (
	"slices"
	"time"

	"mailraft/fsm/command"
)

// This file defines the faults used in scenarios. Most are partial failures,
// which are harder to detect than a crash because the member keeps sending
// heartbeats. Each fault lasts until the scenario clears it.

// lastingFault defines a scenario's fault.
type lastingFault struct {
	prepare    func(*scenarioRun) error // optional; runs before any mail is sent
	begin      func(*scenarioRun)
	check      func(*scenarioRun) // optional; runs before the fault is cleared
	affectsAll bool               // the choice of victim doesn't matter
	needsMail  bool               // the victim can't be a witness
	mayReject  bool               // healthy members may briefly reject mail, even if the victim is a follower
}

var lastingFaults = map[string]lastingFault{
	"port-drops":       {begin: func(s *scenarioRun) { s.blockIncoming(drop) }},
	"port-refuses":     {begin: func(s *scenarioRun) { s.blockIncoming(refuse) }},
	"cannot-connect":   {begin: (*scenarioRun).blockOutgoing},
	"one-way-link":     {begin: (*scenarioRun).cutOneLink},
	"slow-disk":        {begin: func(s *scenarioRun) { s.breakDisk(diskSlow) }},
	"frozen-disk":      {begin: func(s *scenarioRun) { s.breakDisk(diskFrozen) }},
	"frozen-content":   {begin: func(s *scenarioRun) { s.breakDisk(diskContentFrozen) }},
	"mailbox-drops":    {begin: func(s *scenarioRun) { s.net.setRule(drop, s.victim.i, s.outside()) }, needsMail: true},
	"mailbox-refuses":  {begin: func(s *scenarioRun) { s.net.setRule(refuse, s.victim.i, s.outside()) }, needsMail: true},
	"site-fails":       {begin: (*scenarioRun).failSite},
	"drain":            {begin: (*scenarioRun).drainVictim, check: (*scenarioRun).checkDrained},
	"restart-loop":     {begin: (*scenarioRun).crashLoop},
	"clock-jumps":      {begin: func(s *scenarioRun) { s.jumpClocks(s.victim) }},
	"all-clocks-jump":  {begin: func(s *scenarioRun) { s.jumpClocks(s.machines...) }, affectsAll: true},
	"old-image":        {prepare: (*scenarioRun).takeImage, begin: (*scenarioRun).startIntruder, mayReject: true},
	"image-of-a-fork":  {prepare: (*scenarioRun).runFork, begin: (*scenarioRun).startIntruder, mayReject: true},
	"image-of-a-drill": {prepare: (*scenarioRun).runDrill, begin: (*scenarioRun).startIntruder, mayReject: true, needsMail: true},
	"lost-member":      {prepare: (*scenarioRun).recoverRealCluster, begin: (*scenarioRun).startIntruder, affectsAll: true},
}

// blockIncoming applies r to connections from other members to the victim. Its
// outgoing connections still work.
func (s *scenarioRun) blockIncoming(r rule) {
	for _, m := range s.machines {
		s.net.setRule(r, m.i, s.victim.i)
	}
}

// blockOutgoing drops connections from the victim to other members.
func (s *scenarioRun) blockOutgoing() {
	for _, m := range s.machines {
		s.net.setRule(drop, s.victim.i, m.i)
	}
}

// cutOneLink drops packets from the victim to the leader or, if the victim is
// the leader, to one follower.
func (s *scenarioRun) cutOneLink() {
	other := s.choose(true)
	if other == s.victim {
		other = s.choose(false)
	}
	s.net.setCut(true, [2]int{s.victim.i, other.i})
}

// failSite cuts power to the victim's site, so that connections to it hang. If
// the site holds at least half the votes, only the victim fails.
func (s *scenarioRun) failSite() {
	s.failed = slices.DeleteFunc(s.members(), func(m *machine) bool { return m.role.site != s.victim.role.site })
	if 2*len(s.failed) >= s.Topology.Hosts() {
		s.failed = []*machine{s.victim}
	}
	if leader := s.choose(true); leader != s.victim { // spare the leader, since a follower fault must not trigger an election
		s.failed = slices.DeleteFunc(s.failed, func(m *machine) bool { return m == leader })
	}
	for _, m := range s.failed {
		for _, other := range s.machines {
			s.net.setCut(true, [2]int{m.i, other.i}, [2]int{other.i, m.i})
		}
		m.kill()
	}
}

// drainVictim drains the victim until the fault is cleared.
func (s *scenarioRun) drainVictim() {
	id := s.victim.row().ID
	s.failed = []*machine{s.victim}
	s.ops.retry("drain", s.step(command.KindDrain, command.Drain{Member: id}))
	s.tasks.Go(func() {
		<-s.cleared
		s.ops.retry("stop draining", s.step(command.KindDrain, command.Drain{Member: id, Undrain: true}))
	})
}

func (s *scenarioRun) checkDrained() {
	if !s.isDrained(s.victim.row().ID) {
		s.violate("%s did not finish draining", s.victim.name)
	}
}

func (s *scenarioRun) breakDisk(t diskFault) {
	s.victim.allowExit()
	s.victim.currentDisk().setFault(t)
}

// crashLoop kills the victim a few seconds after every start, as a memory limit
// might. It also slows the mailbox server's replies so that the victim never
// completes a delivery.
func (s *scenarioRun) crashLoop() {
	const replyDelay = 6 * time.Second
	s.lmtp.replyDelay.Store(int64(replyDelay))
	uptime := s.randomDuration(time.Second, replyDelay)
	s.tasks.Go(func() {
		for !sleep(s.cleared, uptime) {
			s.victim.kill()
			if sleep(s.cleared, time.Second) {
				return
			}
			s.restart(s.victim)
		}
	})
}

// jumpClocks sets the given machines' clocks either a year ahead or a day back.
func (s *scenarioRun) jumpClocks(machines ...*machine) {
	jump := []time.Duration{365 * days, -days}[s.randIntN(2)]
	for _, m := range machines {
		m.clock.set(jump)
	}
}
