package torture

import (
	"fmt"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/lab/shape"
)

// This file judges an episode by what senders, recipients and monitoring saw, and by nothing inside of the members:
//
//  1. The healthy members accept mail again within acceptLimit, and all accepted mail is delivered within deliverLimit.
//  2. If a member has refused mail or mail has waited for warnLimit, "check" is not OK on any member.
//     If mail flows, "status" does not say that it has stopped.

const (
	acceptLimit  = 40 * time.Second
	deliverLimit = 2 * time.Minute
	warnLimit    = time.Minute
	flowTime     = 10 * time.Second // mail must have flowed for so long before "status" has to know it
)

// PromptLimit is the time in which a member must accept a message. It is less than slowSync, so that a message
// that has waited for the slow disk does not count.
const PromptLimit = 3 * time.Second

// observation has the results of clients and monitoring during a fault.
type observation struct {
	shape        shape.Shape
	began, ended time.Time
	victim       int
	attempts     []attempt // in the order of their beginnings
	samples      []sample
	elections    uint64
}

// attempt is the only attempt to send a message.
type attempt struct {
	member  int
	marker  string
	begin   time.Time
	end     time.Time // zero while the client waits
	err     error
	arrived time.Time // at a mailbox server, for the first time; zero until then
}

func (a attempt) isAccepted() bool { return !a.end.IsZero() && a.err == nil }
func (a attempt) isPrompt() bool   { return a.isAccepted() && a.end.Sub(a.begin) < PromptLimit }

// isQueuedAt reports whether the message was accepted and not yet delivered at t.
func (a attempt) isQueuedAt(t time.Time) bool {
	return a.isAccepted() && !a.end.After(t) && (a.arrived.IsZero() || a.arrived.After(t))
}

// sample is one answer of a member to monitoring.
type sample struct {
	member      int
	begin, end  time.Time
	health      int // the exit code of "check"
	saysStopped bool
	headline    string
	term        uint64
}

// isSettled reports whether the fault may end: each healthy member has promptly accepted a message after due,
// and all mail from before due is delivered.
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
	return len(accepting) == len(o.findHealthy())
}

// findHealthy returns the members that must accept mail: all but the victim and the witness.
func (o observation) findHealthy() (healthy []int) {
	for member := range o.shape.Members() {
		if member != o.victim {
			healthy = append(healthy, member)
		}
	}
	return healthy
}

// judge returns the measured times, and the first violation of each kind.
func (o observation) judge() (out Outcome) {
	violation := func(format string, a ...any) { out.Violations = append(out.Violations, fmt.Sprintf(format, a...)) }
	since := func(t time.Time) time.Duration { return t.Sub(o.began).Round(time.Second) }

	out.Elections = o.elections
	for _, member := range o.findHealthy() {
		out.Outage = max(out.Outage, o.measureOutage(member))
	}
	for _, a := range o.attempts {
		if a.member != o.victim && a.err != nil {
			out.Refused++
		}
	}
	if out.Outage > acceptLimit {
		violation("a healthy member was slow or unavailable for %s", out.Outage.Round(time.Second))
	}
	if i := slices.IndexFunc(o.attempts, o.isLateRefusal); i >= 0 {
		a := o.attempts[i]
		violation("healthy member %s was still rejecting mail after %s: %v", o.shape.Name(a.member), since(a.begin), a.err)
	}
	out.Wait = o.measureWait()
	if out.Wait > deliverLimit {
		violation("an accepted message was not delivered for %s", out.Wait.Round(time.Second))
	}

	if i := slices.IndexFunc(o.samples, o.hidesHarm); i >= 0 {
		s := o.samples[i]
		violation("check is OK on %s after %s, even though mail has been rejected or delayed for a minute",
			o.shape.Name(s.member), since(s.begin))
	}
	if i := slices.IndexFunc(o.samples, o.deniesFlow); i >= 0 {
		s := o.samples[i]
		violation("mail is flowing after %s, but status on %s reports an outage: %s", since(s.begin), o.shape.Name(s.member), s.headline)
	}
	isWarning := func(s sample) bool { return s.member != o.victim && s.end.After(o.began) && s.health != api.Healthy }
	if i := slices.IndexFunc(o.samples, isWarning); i >= 0 {
		out.Warned, out.WarnedAt = true, o.samples[i].end.Sub(o.began)
	}
	return out
}

// measureOutage returns the longest time from a message that a member did not accept promptly to the next one that it did.
func (o observation) measureOutage(member int) (longest time.Duration) {
	var since time.Time // zero while the member accepts mail promptly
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

// isLateRefusal reports whether a healthy member has refused a message after it had the time to recover.
func (o observation) isLateRefusal(a attempt) bool {
	return a.member != o.victim && a.err != nil && a.begin.Sub(o.began) > acceptLimit
}

// measureWait returns the longest time for which an accepted message was not delivered.
func (o observation) measureWait() (longest time.Duration) {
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

// hidesHarm reports whether "check" is OK although a message has waited, or a member has accepted none, for warnLimit.
func (o observation) hidesHarm(s sample) bool {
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
	return len(accepting) < o.shape.Members()
}

// deniesFlow reports whether "status" says that mail has stopped, although the healthy members have promptly
// accepted and delivered all mail for flowTime.
func (o observation) deniesFlow(s sample) bool {
	if !s.saysStopped {
		return false
	}
	from := s.begin.Add(-flowTime)
	if o.hasElection(from, s.end.Add(flowTime)) { // mail has really stopped, even if too briefly for a client to notice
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

// hasElection reports whether the healthy members have named different terms between from and until.
func (o observation) hasElection(from, until time.Time) bool {
	terms := map[uint64]bool{}
	for _, s := range o.samples {
		hasAnswered := s.health != api.Unknown
		if s.member != o.victim && hasAnswered && s.begin.After(from) && s.begin.Before(until) {
			terms[s.term] = true
		}
	}
	return len(terms) > 1
}
