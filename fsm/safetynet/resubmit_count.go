package safetynet

import (
	"slices"

	"mailraft/fsm/queue"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A resubmit request counts what it does with each delivery that it finds, so that the operator can see
// what was sent again, what was skipped and why, and what is lost. Real requests and dry runs both count
// with these functions, so their numbers agree. A choice is the decision about the deliveries of one
// message.

// count adds a choice to the counts of a request. The outcomes of the new message
// are counted when it is saved.
func count(r *tables.Request, c choice) {
	countSkipped(r, c)
	r.Counts.Matched += len(c.selected)
	for _, i := range c.matched {
		at := c.message.Recipients[i].Done
		if r.First == 0 || at < r.First {
			r.First = at
		}
		r.Last = max(r.Last, at)
		if c.source.lost && slices.Contains(c.selected, i) {
			countLost(r, at, c.source.onBehalf)
		}
	}
	if n := len(c.recipients); n > 0 {
		queue.CountServed(r, c.source.server, c.source.onBehalf != 0, n)
	}
}

// countSkipped adds the deliveries that a choice skips.
func countSkipped(r *tables.Request, c choice) {
	n := &r.Counts
	n.Matched += c.already + c.moved + c.gone
	n.AlreadySent += c.already
	n.Underway += c.underway
	n.Moved += c.moved
	n.Removed += c.gone
	n.Outside += c.outside
}

// countLost notes a delivery whose content no member has. The request has one gap, an interval with
// missing mail, for each member that should have had such content. The gap grows to cover the delivery.
func countLost(r *tables.Request, at mail.Time, member mail.MemberID) {
	for i := range r.Gaps {
		if g := &r.Gaps[i]; g.Member == member && g.Count > 0 {
			g.Start, g.End = min(g.Start, at), max(g.End, at+1)
			g.Count++
			return
		}
	}
	r.Gaps = append(r.Gaps, tables.RequestGap{Start: at, End: at + 1, Member: member, Count: 1})
}
