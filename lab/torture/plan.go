package torture

import (
	"math/rand/v2"
	"time"
)

// A failed run must be repeatable. So this file derives the whole sequence of faults from a seed, and faults.go carries it
// out.

// Fault is a kind of fault, or an action of an operator.
type Fault string

// The faults of one member, unless the comment names others.
const (
	Kill     Fault = "kill"            // SIGKILL of one member
	KillMost Fault = "kill a majority" // at the same time
	KillAll  Fault = "kill all"        // at the same time
	Freeze   Fault = "freeze"          // SIGSTOP, SIGCONT
	Restart  Fault = "restart"         // clean stop and start
	Isolate  Fault = "isolate"         // cut off from the other members, but not from clients and mailbox servers
	Deaf     Fault = "deaf"            // receives nothing from the other members
	Mute     Fault = "mute"            // the other members receive nothing from it
	Lossy    Fault = "lossy link"      // loses packets, and delays them if the kernel supports it
	Full     Fault = "disk full"       // no space left
	Tight    Fault = "disk tight"      // less free space than space-min
	SlowDisk Fault = "slow disk"       // slow syncs
	BadDisk  Fault = "failing disk"    // writes fail
	Clock    Fault = "clock"           // clock jumps
	Wipe     Fault = "wipe"            // disk is lost, and the member is replaced
	FlipMail Fault = "flip content"    // flipped bits in content segments
	CutMail  Fault = "cut content"     // truncated content segment
	FlipLog  Fault = "flip log"        // flipped bits in the Raft log
	FlipRows Fault = "flip state"      // flipped bits in the state tables
	Failover Fault = "failover"        // the mailbox server of the active copy stops
	Activate Fault = "activate"        // the operator activates the other copy
	Resubmit Fault = "resubmit"        // the operator resubmits the mail of the last 30 seconds
	Lead     Fault = "transfer"        // the operator transfers the leadership
)

// faults lists the faults with their relative frequency.
var faults = []struct {
	fault  Fault
	weight int
}{
	{Kill, 6}, {KillMost, 3}, {KillAll, 2}, {Freeze, 4}, {Restart, 2}, {Isolate, 4}, {Deaf, 3}, {Mute, 3}, {Lossy, 3},
	{Full, 2}, {Tight, 2}, {SlowDisk, 3}, {BadDisk, 3}, {Clock, 2}, {Wipe, 3},
	{FlipMail, 3}, {CutMail, 2}, {FlipLog, 2}, {FlipRows, 2}, {Failover, 4}, {Activate, 2}, {Lead, 2},
}

// secondFaults lists the faults that can happen at the same time as another one.
var secondFaults = []Fault{"", "", Failover, Activate, Resubmit, Lead}

// damages reports whether the fault damages a disk. Before such a fault, all members
// must have all content.
func (f Fault) damages() bool {
	switch f {
	case Wipe, FlipMail, CutMail, FlipLog, FlipRows:
		return true
	}
	return false
}

// Step is one step of a run, with one or two faults.
type Step struct {
	Fault  Fault
	Second Fault
	Member int           // index of the affected member, from 0
	For    time.Duration // duration of the faults
	Pause  time.Duration // before the next step
	Draw   uint64        // random value for the details of the fault
}

// plan draws the steps of a seed. They are the same on every machine. Steps that a
// machine does not support are skipped.
type plan struct {
	rng   *rand.Rand
	hosts int
}

func newPlan(seed uint64, hosts int) *plan {
	return &plan{rng: rand.New(rand.NewPCG(seed, 0x70747572)), hosts: hosts}
}

func (p *plan) next() Step {
	total := 0
	for _, f := range faults {
		total += f.weight
	}
	n, s := p.rng.IntN(total), Step{}
	for _, f := range faults {
		if n -= f.weight; n < 0 {
			s.Fault = f.fault
			break
		}
	}
	s.Second = secondFaults[p.rng.IntN(len(secondFaults))]
	s.Member, s.Draw = p.rng.IntN(p.hosts), p.rng.Uint64()
	s.For = time.Duration(1000+p.rng.IntN(7000)) * time.Millisecond
	s.Pause = time.Duration(p.rng.IntN(3000)) * time.Millisecond
	return s
}
