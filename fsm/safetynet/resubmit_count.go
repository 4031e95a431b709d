package safetynet

import (
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A resubmit request sends delivered mail again. It counts what it does with each delivery that it finds, so that
// the operator can see what was sent again, what was skipped and why, and what is lost. Real requests and dry runs
// both count with these functions, so their numbers agree.
//
// A choice is the decision about the deliveries of one message. Its deliveries are counted like this:
//
//  1. c.matched lists all deliveries that the request asks for. Each of them is either skipped or selected.
//  2. For the skipped ones, the choice only has a number for each reason (countSkipped).
//  3. c.selected lists the rest, which are to be sent again. If no member has the content any more (contentLost), they
//     are counted as lost instead (countLost).
//
// Counts.Matched, which the operator sees, is the sum of the skipped and the selected deliveries. Deliveries that
// must wait for a member are added to it only when the wait is over, so the callers also use countSkipped alone.

// count adds a choice to the counts of a request, and widens First and Last, the range of the matched delivery
// times. The outcomes of the new message are counted later, whenever that message is saved.
func count(r *tables.Request, c choice) {
	countSkipped(r, c)
	r.Counts.Matched += len(c.selected)
	for _, i := range c.matched {
		at := c.message.Recipients[i].Done
		if r.First == 0 || at < r.First {
			r.First = at
		}
		r.Last = max(r.Last, at)
		if c.source.state == contentLost && slices.Contains(c.selected, i) {
			countLost(r, at, c.source.onBehalf) // onBehalf is the member that should have had the message
		}
	}
}

// countSkipped adds the deliveries that a choice skips.
func countSkipped(r *tables.Request, c choice) {
	n := &r.Counts
	n.Matched += c.already + c.moved + c.gone + c.aliased
	n.AlreadySent += c.already // this request has sent the message to the mailbox, or another one is sending it
	n.Underway += c.underway   // the part of c.already that another request is sending
	n.Moved += c.moved         // the mailbox is in another database now
	n.Removed += c.gone        // the mailbox was removed
	n.Outside += c.outside     // addresses that lead to other mail systems now; no part of Matched
	n.Aliased += c.aliased     // the address is an alias now

	for _, rc := range c.aliases {
		i := slices.IndexFunc(r.Aliases, func(a tables.RequestAlias) bool { return a.Address == rc.Address })
		switch {
		case i >= 0:
			a := &r.Aliases[i]
			a.First, a.Last = min(a.First, rc.Done), max(a.Last, rc.Done)
		case len(r.Aliases) < tables.NamedMax:
			r.Aliases = append(r.Aliases, tables.RequestAlias{Address: rc.Address, First: rc.Done, Last: rc.Done})
		}
	}
}

// countLost notes a delivery whose message no member has. The request has one gap, an interval with missing mail,
// for each member that should have had such a message. The gap grows to cover the delivery. Gaps with a Count of
// zero are left alone, because they stand for expired mail, whose amount is unknown.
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
