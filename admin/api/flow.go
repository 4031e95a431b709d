package api

import (
	"slices"

	"mailraft/internal/mail"
)

// Flow is a snapshot of the mail entering and leaving the cluster, which shows
// where mail is being held up. It's part of the status, and the web console
// draws it as a diagram.
type Flow struct {
	In  []Inflow  `json:"in"`  // one per member, sorted by name
	Out []Outflow `json:"out"` // one per destination with deliveries or queued mail
}

// Inflow describes the mail that one member is accepting.
type Inflow struct {
	Member string    `json:"member"`
	Rate   float64   `json:"rate"`  // messages per second over the last ten seconds
	State  FlowState `json:"state"` // up, down, or stopped (running but not accepting mail)
}

// FlowState is the state of a member or destination in a [Flow].
type FlowState string

// Flow states.
const (
	FlowUp           FlowState = "up"
	FlowDown         FlowState = "down"
	FlowStopped      FlowState = "stopped"      // the member is running but not accepting mail
	FlowSlow         FlowState = "slow"         // the destination is deferring mail
	FlowSuspended    FlowState = "suspended"    // an administrator suspended the queue
	FlowResubmitting FlowState = "resubmitting" // mail is being resubmitted
	FlowWaiting      FlowState = "waiting"      // waiting for a quorum, or for a planned switch to another database copy
)

// MaxFlowQueues is the maximum number of destinations in a [Flow].
const MaxFlowQueues = 100

// Outflow describes the mail going to one destination. All domains routed by MX
// lookup are combined into a single destination, "relay/mx:".
type Outflow struct {
	Queue mail.QueueKey `json:"queue"` // queue key, such as db/DB1
	Rate  float64       `json:"rate"`  // cluster-wide deliveries per second over the last ten seconds
	// up, down, slow (deferring mail), suspended, again (resubmitting), or
	// waits (no quorum, or a switchover is in progress)
	State FlowState `json:"state"`

	Waiting int    `json:"waiting"`        // messages queued for the destination
	Note    string `json:"note,omitempty"` // why the messages are waiting, or the server's last reply
}

// MaxRatesMinutes is how many minutes of [Rates] history members keep.
const MaxRatesMinutes = 7 * 24 * 60

// RatesUnknown is the value in [Rates] for a step with no data.
const RatesUnknown = -1

// Rates is a time series of the cluster's mail throughput, used for the web
// console's charts. Each list has one value per step, and a negative value
// means that there's no data. Multiply a rate by the step to get a count.
//
// The step is normally one minute. Long periods use longer steps, which can be
// an hour or a day if traffic is light.
type Rates struct {
	Start     mail.Time     `json:"start"` // start of the first step
	Step      mail.Duration `json:"step"`
	Accepted  []float64     `json:"accepted"`  // messages per second
	Delivered []float64     `json:"delivered"` // recipients per second
	Deferred  []float64     `json:"deferred"`  // failed attempts per second
	Rejected  []float64     `json:"rejected"`  // rejected recipients and messages per second
	Queue     []int         `json:"queue"`     // queue length at the end of the step
	// Whether a member stopped in this period, which may have lost its last counts.
	Incomplete bool `json:"incomplete,omitempty"`
}

// BusyRate is the threshold, in messages per second, for displaying a rate
// instead of a count. Lower rates are mostly zeros and fractions, so a count is
// more informative.
const BusyRate = 1

// IsQuiet reports whether the accept and delivery rates stayed below [BusyRate]
// in every step.
func (r *Rates) IsQuiet() bool {
	return !slices.ContainsFunc(slices.Concat(r.Accepted, r.Delivered), func(rate float64) bool { return rate >= BusyRate })
}
