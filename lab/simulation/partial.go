package simulation

import (
	"slices"
	"time"

	"mailraft/fsm/command"
)

// A member that is half alive is harder to notice than a dead one, because it still sends heartbeats. This file
// has these faults for episodes. Each lasts until the episode repairs it.

// lastingFault is the fault of an episode.
type lastingFault struct {
	prepare   func(*scene) error // before mail is sent; may be nil
	begin     func(*scene)
	check     func(*scene) // before the repair; may be nil
	hitsAll   bool         // it makes no difference which member is chosen
	needsMail bool         // it makes no sense on a witness
	mayRefuse bool         // healthy members may refuse mail for a while even if the victim is a follower
}

var lastingFaults = map[string]lastingFault{
	"port-drops":       {begin: func(s *scene) { s.blockIncoming(drop) }},
	"port-refuses":     {begin: func(s *scene) { s.blockIncoming(refuse) }},
	"cannot-connect":   {begin: (*scene).blockOutgoing},
	"one-way-link":     {begin: (*scene).cutOneLink},
	"slow-disk":        {begin: func(s *scene) { s.breakDisk(diskSlow) }},
	"frozen-disk":      {begin: func(s *scene) { s.breakDisk(diskFrozen) }},
	"frozen-content":   {begin: func(s *scene) { s.breakDisk(diskContentFrozen) }},
	"mailbox-drops":    {begin: func(s *scene) { s.net.setRule(drop, s.victim.i, s.outside()) }, needsMail: true},
	"mailbox-refuses":  {begin: func(s *scene) { s.net.setRule(refuse, s.victim.i, s.outside()) }, needsMail: true},
	"site-fails":       {begin: (*scene).failSite},
	"drain":            {begin: (*scene).drainVictim, check: (*scene).checkDrained},
	"restart-loop":     {begin: (*scene).killAgainAndAgain},
	"clock-jumps":      {begin: func(s *scene) { s.jumpClocks(s.victim) }},
	"all-clocks-jump":  {begin: func(s *scene) { s.jumpClocks(s.machines...) }, hitsAll: true},
	"old-image":        {prepare: (*scene).takeImage, begin: (*scene).startIntruder, mayRefuse: true},
	"image-of-a-fork":  {prepare: (*scene).runFork, begin: (*scene).startIntruder, mayRefuse: true},
	"image-of-a-drill": {prepare: (*scene).runDrill, begin: (*scene).startIntruder, mayRefuse: true, needsMail: true},
	"lost-member":      {prepare: (*scene).recoverInEarnest, begin: (*scene).startIntruder, hitsAll: true},
}

// blockIncoming blocks the connections that other members open to the victim. Its own connections work.
func (s *scene) blockIncoming(r rule) {
	for _, m := range s.machines {
		s.net.setRule(r, m.i, s.victim.i)
	}
}

// blockOutgoing drops the connections that the victim opens to other members.
func (s *scene) blockOutgoing() {
	for _, m := range s.machines {
		s.net.setRule(drop, s.victim.i, m.i)
	}
}

// cutOneLink loses the packets from a follower to the leader, or from the leader to one follower.
func (s *scene) cutOneLink() {
	other := s.choose(true)
	if other == s.victim {
		other = s.choose(false)
	}
	s.net.cut(true, [2]int{s.victim.i, other.i})
}

// failSite cuts the power of the victim's site, so that its connections hang. If the site has half of the votes or
// more, only the victim fails.
func (s *scene) failSite() {
	s.failed = slices.DeleteFunc(s.members(), func(m *machine) bool { return m.role.site != s.victim.role.site })
	if 2*len(s.failed) >= s.Shape.Hosts() {
		s.failed = []*machine{s.victim}
	}
	if leader := s.choose(true); leader != s.victim { // a fault of a follower must not need an election
		s.failed = slices.DeleteFunc(s.failed, func(m *machine) bool { return m == leader })
	}
	for _, m := range s.failed {
		for _, other := range s.machines {
			s.net.cut(true, [2]int{m.i, other.i}, [2]int{other.i, m.i})
		}
		m.kill()
	}
}

// drainVictim drains the victim until the fault is repaired.
func (s *scene) drainVictim() {
	id := s.victim.row().ID
	s.failed = []*machine{s.victim}
	s.ops.retry("drain", s.step(command.KindDrain, command.Drain{Member: id}))
	s.tasks.Go(func() {
		<-s.over
		s.ops.retry("stop draining", s.step(command.KindDrain, command.Drain{Member: id, Stop: true}))
	})
}

func (s *scene) checkDrained() {
	if !s.isDrained(s.victim.row().ID) {
		s.violate("%s did not finish draining", s.victim.name)
	}
}

func (s *scene) breakDisk(t diskFault) {
	s.victim.excuse()
	s.victim.device().set(t)
}

// killAgainAndAgain kills the victim some seconds after each start, as a memory limit would. The mailbox server
// replies so late that the victim finishes no delivery.
func (s *scene) killAgainAndAgain() {
	const replyDelay = 6 * time.Second
	s.lmtp.replyDelay.Store(int64(replyDelay))
	life := s.between(time.Second, replyDelay)
	s.tasks.Go(func() {
		for !sleep(s.over, life) {
			s.victim.kill()
			if sleep(s.over, time.Second) {
				return
			}
			s.restart(s.victim)
		}
	})
}

// jumpClocks sets the clocks of machines a year ahead or a day back.
func (s *scene) jumpClocks(machines ...*machine) {
	jump := []time.Duration{365 * days, -days}[s.number(2)]
	for _, m := range machines {
		m.clock.set(jump)
	}
}
