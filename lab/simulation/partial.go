package simulation

import "time"

// A member that is half alive is harder to notice than a dead one, because it still sends heartbeats. This file
// has these faults for episodes. Each lasts until the episode repairs it.

// lastingFault is the fault of an episode.
type lastingFault struct {
	prepare func(*scene) error // before mail is sent; may be nil
	begin   func(*scene)
	hitsAll bool // it makes no difference which member is chosen
}

var lastingFaults = map[string]lastingFault{
	"port-drops":       {begin: func(s *scene) { s.blockIncoming(drop) }},
	"port-refuses":     {begin: func(s *scene) { s.blockIncoming(refuse) }},
	"cannot-connect":   {begin: (*scene).blockOutgoing},
	"one-way-link":     {begin: (*scene).cutOneLink},
	"slow-disk":        {begin: func(s *scene) { s.breakDisk(diskSlow) }},
	"frozen-disk":      {begin: func(s *scene) { s.breakDisk(diskFrozen) }},
	"frozen-content":   {begin: func(s *scene) { s.breakDisk(diskContentFrozen) }},
	"mailbox-drops":    {begin: func(s *scene) { s.net.setRule(drop, s.victim.i, s.outside()) }},
	"mailbox-refuses":  {begin: func(s *scene) { s.net.setRule(refuse, s.victim.i, s.outside()) }},
	"restart-loop":     {begin: (*scene).killAgainAndAgain},
	"clock-jumps":      {begin: func(s *scene) { s.jumpClocks(s.victim) }},
	"all-clocks-jump":  {begin: func(s *scene) { s.jumpClocks(s.machines...) }, hitsAll: true},
	"old-image":        {prepare: (*scene).takeImage, begin: (*scene).startIntruder},
	"image-of-a-fork":  {prepare: (*scene).runFork, begin: (*scene).startIntruder},
	"image-of-a-drill": {prepare: (*scene).runDrill, begin: (*scene).startIntruder},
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
