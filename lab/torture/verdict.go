package torture

import (
	"fmt"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/lab/internal/shape"
)

// This file decides whether a scenario passed. It's a black-box check that uses
// only what senders, mailbox servers and monitoring could see. The rules are:
//
//   - Healthy members must resume accepting mail within acceptLimit.
//   - Accepted mail must be delivered within deliverLimit.
//   - If a member accepts nothing for warnLimit, or a message is queued for
//     that long, "mailraft check" must report a problem on every member.
//   - While mail is flowing, "mailraft status" must not report that it has
//     stopped.

const (
	acceptLimit  = 40 * time.Second
	deliverLimit = 2 * time.Minute
	warnLimit    = time.Minute
	flowTime     = 10 * time.Second // how long mail must have been flowing before "status" has to reflect it
)

// PromptLimit is how quickly a member must accept a message to count as
// available. It's shorter than slowSync so that waiting for the victim's slow
// disk counts as an outage.
const PromptLimit = 3 * time.Second

// observation is what the clients and monitoring saw during a fault.
type observation struct {
	topology     shape.Topology
	began, ended time.Time
	victim       int
	attempts     []attempt // ordered by start time
	samples      []sample
	elections    uint64
}

// attempt records the sending of one message. Messages are never retried.
type attempt struct {
	member  int
	marker  string
	begin   time.Time
	end     time.Time // zero while waiting for the reply
	err     error
	arrived time.Time // time of first delivery to a mailbox server, or zero
}

func (a attempt) isAccepted() bool { return !a.end.IsZero() && a.err == nil }
func (a attempt) isPrompt() bool   { return a.isAccepted() && a.end.Sub(a.begin) < PromptLimit }

// isQueuedAt reports whether the message had been accepted but not yet
// delivered at time t.
func (a attempt) isQueuedAt(t time.Time) bool {
	return a.isAccepted() && !a.end.After(t) && (a.arrived.IsZero() || a.arrived.After(t))
}

// sample is the result of one status request to a member.
type sample struct {
	member         int
	begin, end     time.Time
	health         int // exit code of "mailraft check"
	reportsStopped bool
	headline       string
	term           uint64
}

// isSettled reports whether the fault can be cleared: every healthy member has
// promptly accepted a message sent after due, and all accepted mail sent before
// due has been delivered.
func (o observation) isSettled(due time.Time) bool {
	accepting := map[int]bool{}
	for _, a := range o.attempts {
		if a.begin.Before(due) && a.isQueuedAt(o.ended) {
			return false
		}
		if a.member != o.victim && a.begin.After(due) && a.isPrompt() {
			accepting[a.member] = true
		}
	}
	return len(accepting) == len(o.healthyMembers())
}

// healthyMembers returns the members that are expected to accept mail, which is
// all of them except the victim and the witness.
func (o observation) healthyMembers() (healthy []int) {
	for member := range o.topology.Members() {
		if member != o.victim {
			healthy = append(healthy, member)
		}
	}
	return healthy
}

// evaluate computes the scenario's measurements and reports the first violation
// of each kind.
func (o observation) evaluate() (out Outcome) {
	violation := func(format string, a ...any) { out.Violations = append(out.Violations, fmt.Sprintf(format, a...)) }
	since := func(t time.Time) time.Duration { return t.Sub(o.began).Round(time.Second) }

	out.Elections = o.elections
	for _, member := range o.healthyMembers() {
		out.Outage = max(out.Outage, o.longestOutage(member))
	}
	for _, a := range o.attempts {
		if a.member != o.victim && a.err != nil {
			out.NotAccepted++
		}
	}
	if out.Outage > acceptLimit {
		violation("a healthy member was slow or unavailable for %s", out.Outage.Round(time.Second))
	}
	if i := slices.IndexFunc(o.attempts, o.isLateFailure); i >= 0 {
		a := o.attempts[i]
		violation("healthy member %s was still rejecting mail after %s: %v", o.topology.Name(a.member), since(a.begin), a.err)
	}
	out.Wait = o.longestWait()
	if out.Wait > deliverLimit {
		violation("an accepted message was not delivered for %s", out.Wait.Round(time.Second))
	}

	if i := slices.IndexFunc(o.samples, o.missesOutage); i >= 0 {
		s := o.samples[i]
		violation("check is OK on %s after %s, even though mail has been rejected or delayed for a minute",
			o.topology.Name(s.member), since(s.begin))
	}
	if i := slices.IndexFunc(o.samples, o.isFalseAlarm); i >= 0 {
		s := o.samples[i]
		violation("mail is flowing after %s, but status on %s reports an outage: %s", since(s.begin), o.topology.Name(s.member), s.headline)
	}
	isWarning := func(s sample) bool { return s.member != o.victim && s.end.After(o.began) && s.health != api.Healthy }
	if i := slices.IndexFunc(o.samples, isWarning); i >= 0 {
		out.Warned, out.WarnedAt = true, o.samples[i].end.Sub(o.began)
	}
	return out
}

// longestOutage returns the length of member's longest outage. An outage runs
// from the first message it fails to accept promptly until it next accepts one
// promptly, or until the observation ends.
func (o observation) longestOutage(member int) (longest time.Duration) {
	var since time.Time // start of the current outage, or zero
	for _, a := range o.attempts {
		switch {
		case a.member != member:
		case !a.isPrompt() && since.IsZero():
			since = a.begin
		case a.isPrompt() && !since.IsZero():
			longest = max(longest, a.end.Sub(since))
			since = time.Time{}
		}
	}
	if !since.IsZero() && o.ended.Sub(since) >= PromptLimit {
		longest = max(longest, o.ended.Sub(since))
	}
	return longest
}

// isLateFailure reports whether a healthy member failed to accept a message
// that was sent more than acceptLimit into the fault.
func (o observation) isLateFailure(a attempt) bool {
	return a.member != o.victim && a.err != nil && a.begin.Sub(o.began) > acceptLimit
}

// longestWait returns the longest time that an accepted message spent in the
// queue, including messages that are still there.
func (o observation) longestWait() (longest time.Duration) {
	for _, a := range o.attempts {
		switch {
		case a.isQueuedAt(o.ended):
			longest = max(longest, o.ended.Sub(a.end))
		case a.isAccepted():
			longest = max(longest, a.arrived.Sub(a.end))
		}
	}
	return longest
}

// missesOutage reports whether s is a false negative: it shows a healthy
// cluster even though, for the past warnLimit, a message has been stuck in the
// queue or some member hasn't accepted any mail.
func (o observation) missesOutage(s sample) bool {
	from := s.begin.Add(-warnLimit)
	if s.health != api.Healthy || from.Before(o.began) {
		return false
	}
	accepting := map[int]bool{}
	for _, a := range o.attempts {
		if a.isQueuedAt(from) && a.isQueuedAt(s.end) {
			return true
		}
		if a.isAccepted() && a.end.After(from) && a.end.Before(s.end) {
			accepting[a.member] = true
		}
	}
	return len(accepting) < o.topology.Members()
}

// isFalseAlarm reports whether s claims that mail has stopped even though, for
// the past flowTime, everything sent to healthy members was promptly accepted
// and delivered.
func (o observation) isFalseAlarm(s sample) bool {
	if !s.reportsStopped {
		return false
	}
	from := s.begin.Add(-flowTime)
	if o.hasElection(from, s.end.Add(flowTime)) { // an election does stop mail, if too briefly for clients to notice
		return false
	}
	for _, a := range o.attempts {
		isRecent := a.begin.After(from) && a.begin.Before(s.end)
		flows := a.isPrompt() && !a.isQueuedAt(a.end.Add(PromptLimit))
		if a.member != o.victim && isRecent && !flows {
			return false
		}
	}
	return true
}

// hasElection reports whether healthy members reported more than one Raft term
// between from and until.
func (o observation) hasElection(from, until time.Time) bool {
	terms := map[uint64]bool{}
	for _, s := range o.samples {
		responded := s.health != api.Unknown
		if s.member != o.victim && responded && s.begin.After(from) && s.begin.Before(until) {
			terms[s.term] = true
		}
	}
	return len(terms) > 1
}
