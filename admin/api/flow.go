package api

import (
	"slices"

	"mailraft/internal/mail"
)

// Flow shows where mail comes from and goes to at this moment, so that an administrator can see where it is held
// up. It is part of the status, and the console draws it as a diagram.
type Flow struct {
	In  []Inflow  `json:"in"`  // one for each member, in the order of their names
	Out []Outflow `json:"out"` // one for each destination with deliveries or waiting mail
}

// Inflow is the mail that one member accepts.
type Inflow struct {
	Member string    `json:"member"`
	Rate   float64   `json:"rate"`  // messages per second, over the last ten seconds
	State  FlowState `json:"state"` // up, down, or stopped if it runs but accepts no mail
}

// FlowState is the state of a member or a destination in a Flow.
type FlowState string

// The states in a Flow.
const (
	FlowUp        FlowState = "up"
	FlowDown      FlowState = "down"
	FlowStopped   FlowState = "stopped"   // the member runs, but accepts no mail
	FlowSlow      FlowState = "slow"      // the destination defers mail
	FlowSuspended FlowState = "suspended" // an administrator has suspended the queue
	FlowAgain     FlowState = "again"     // delivered mail is being sent again
	FlowWaits     FlowState = "waits"     // there is no quorum, or a planned activation is under way
)

// FlowQueuesMax limits the number of destinations in a Flow.
const FlowQueuesMax = 100

// Outflow is the mail that goes to one destination. The domains that are found by MX records are one
// destination, relay/mx:.
type Outflow struct {
	Queue mail.QueueKey `json:"queue"` // key of the queue, such as db/DB1
	Rate  float64       `json:"rate"`  // deliveries per second of all members, over the last ten seconds
	// up, down, slow if it defers mail, suspended, again for a resubmission, or waits if there is no quorum
	State FlowState `json:"state"`

	Waiting int    `json:"waiting"`        // messages that wait for the destination
	Note    string `json:"note,omitempty"` // why the messages wait, or the last reply of the destination's server
}

// RatesMinutesMax is the number of minutes that members remember: seven days.
const RatesMinutesMax = 7 * 24 * 60

// RatesUnknown is the value in Rates for a step without counts.
const RatesUnknown = -1

// Rates has the numbers for the charts of the console: the mail of the boundary by minute, or by a longer step
// for a long time, which is an hour or a day if there is little mail. Each list has one value for each step.
// A negative value means that the step is unknown. A rate times the step is the number of messages in the step.
type Rates struct {
	Start     mail.Time     `json:"start"` // the first step begins at this time
	Step      mail.Duration `json:"step"`
	Accepted  []float64     `json:"accepted"`  // messages per second
	Delivered []float64     `json:"delivered"` // recipients per second
	Deferred  []float64     `json:"deferred"`  // failed attempts per second
	Rejected  []float64     `json:"rejected"`  // refused recipients and messages per second
	Queue     []int         `json:"queue"`     // active messages at the end of the step
}

// BusyRate is the number of messages per second from which on people want to see a rate. Below it, a rate is mostly
// zero or a fraction, and a count says more.
const BusyRate = 1

// IsQuiet reports whether mail was accepted and delivered at less than BusyRate in each step.
func (r *Rates) IsQuiet() bool {
	return !slices.ContainsFunc(slices.Concat(r.Accepted, r.Delivered), func(rate float64) bool { return rate >= BusyRate })
}
