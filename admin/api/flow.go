package api

import "mailraft/internal/mail"

// Flow shows where mail comes from and goes to at this moment.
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
	FlowStopped   FlowState = "stopped"
	FlowSlow      FlowState = "slow"
	FlowSuspended FlowState = "suspended"
	FlowAgain     FlowState = "again"
	FlowWaits     FlowState = "waits"
)

// FlowQueuesMax limits the number of destinations in a Flow.
const FlowQueuesMax = 100

// Outflow is the mail that goes to one destination. The domains that are found by MX records are one
// destination, relay/mx:.
type Outflow struct {
	Queue mail.QueueKey `json:"queue"` // key of the queue, such as db/DB1
	Rate  float64       `json:"rate"`  // deliveries per second of all members, over the last ten seconds
	State FlowState     `json:"state"` // up, down, slow if it defers mail, suspended, again for a resubmission, or waits if there is no quorum

	Waiting int    `json:"waiting"`        // messages that wait for the destination
	Note    string `json:"note,omitempty"` // why they do, or the last reply of its server
}

// RatesMinutesMax is the number of minutes that members remember: seven days.
const RatesMinutesMax = 7 * 24 * 60

// RatesUnknown is the value in Rates for a step without counts.
const RatesUnknown = -1

// Rates has the mail of the boundary by minute, or by a longer step for a long time. A negative value
// means that the minute is unknown.
type Rates struct {
	Start     mail.Time     `json:"start"` // of the first step
	Step      mail.Duration `json:"step"`
	Accepted  []float64     `json:"accepted"`  // messages per second
	Delivered []float64     `json:"delivered"` // recipients per second
	Deferred  []float64     `json:"deferred"`  // failed attempts per second
	Rejected  []float64     `json:"rejected"`  // refused recipients and messages per second
	Queue     []int         `json:"queue"`     // active messages at the end of the step
}
