package torture

import (
	"math/rand/v2"
	"time"
)

// This file generates a run's sequence of faults from a seed, so that a failing
// run can be repeated. faults.go injects them.

// Fault is a kind of failure or operator action that Run can inject.
type Fault string

// Faults affect a single member unless noted otherwise.
const (
	Kill            Fault = "kill"            // SIGKILL
	KillMajority    Fault = "kill a majority" // SIGKILL to a majority of members at once
	KillAll         Fault = "kill all"        // SIGKILL to all members at once
	Freeze          Fault = "freeze"          // SIGSTOP, then SIGCONT
	Restart         Fault = "restart"         // clean shutdown and restart
	Isolate         Fault = "isolate"         // partitioned from other members, but not from clients or mailbox servers
	Deaf            Fault = "deaf"            // packets from other members are dropped
	Mute            Fault = "mute"            // packets to other members are dropped
	Lossy           Fault = "lossy link"      // packet loss, plus latency if the kernel supports it
	DiskFull        Fault = "disk full"       // no free space
	DiskLow         Fault = "disk tight"      // free space below space-min
	SlowDisk        Fault = "slow disk"       // syncs are delayed
	FailingDisk     Fault = "failing disk"    // writes fail
	ClockJump       Fault = "clock"           // wall clock jumps by up to 48 hours either way
	Wipe            Fault = "wipe"            // disk is lost and the member is replaced
	FlipContent     Fault = "flip content"    // bit flips in a content segment
	TruncateContent Fault = "cut content"     // truncated content segment
	FlipLog         Fault = "flip log"        // bit flips in the Raft log
	FlipState       Fault = "flip state"      // bit flips in the state tables
	Failover        Fault = "failover"        // the active copy's mailbox server stops
	Activate        Fault = "activate"        // the operator activates the other copy
	Resubmit        Fault = "resubmit"        // the operator resubmits the last 30 seconds of mail
	TransferLeader  Fault = "transfer"        // the operator transfers Raft leadership
)

// faults lists the choices for Step.Fault, weighted by relative frequency.
var faults = []struct {
	fault  Fault
	weight int
}{
	{Kill, 6}, {KillMajority, 3}, {KillAll, 2}, {Freeze, 4}, {Restart, 2}, {Isolate, 4}, {Deaf, 3}, {Mute, 3}, {Lossy, 3},
	{DiskFull, 2}, {DiskLow, 2}, {SlowDisk, 3}, {FailingDisk, 3}, {ClockJump, 2}, {Wipe, 3},
	{FlipContent, 3}, {TruncateContent, 2}, {FlipLog, 2}, {FlipState, 2}, {Failover, 4}, {Activate, 2}, {TransferLeader, 2},
}

// secondFaults lists the choices for Step.Second. The empty entries leave a
// third of the steps without one.
var secondFaults = []Fault{"", "", Failover, Activate, Resubmit, TransferLeader}

// destroysData reports whether f corrupts or wipes a disk. Such a fault is only
// safe to inject once every member has all of its content.
func (f Fault) destroysData() bool {
	switch f {
	case Wipe, FlipContent, TruncateContent, FlipLog, FlipState:
		return true
	}
	return false
}

// Step is one step of a run: a fault, optionally accompanied by a second one.
type Step struct {
	Fault    Fault
	Second   Fault
	Member   int           // zero-based index of the affected member
	Duration time.Duration // how long the faults last
	Delay    time.Duration // delay before the next step
	Rand     uint64        // random value that determines the fault's details
}

// plan generates an endless sequence of steps from a seed. The sequence is the
// same on every machine, so it may include faults that the caller has to skip
// as unsupported.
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
	s.Member, s.Rand = p.rng.IntN(p.hosts), p.rng.Uint64()
	s.Duration = time.Duration(1000+p.rng.IntN(7000)) * time.Millisecond
	s.Delay = time.Duration(p.rng.IntN(3000)) * time.Millisecond
	return s
}
