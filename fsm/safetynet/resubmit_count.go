package safetynet

import (
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// This file maintains a resubmit request's counts, which show the administrator
// what was resubmitted, what was skipped and why, and what was lost. Real
// requests and dry runs share these functions so that their numbers agree.
//
// Each delivery that a choice matches is either skipped or selected, and
// Counts.Matched is the sum of the two. If the selected ones have to wait for a
// member, the caller uses countSkipped alone, and they're counted when the wait
// is over.

// countChoice adds c to r's counts, and extends r.First and r.Last to cover the
// matched deliveries. It doesn't count the resubmission's outcomes, which are
// updated each time that message is saved.
func countChoice(r *tables.Request, c choice) {
	countSkipped(r, c)
	r.Counts.Matched += len(c.selectedIndexes)
	for _, i := range c.matchedIndexes {
		at := c.message.Recipients[i].Done
		if r.First == 0 || at < r.First {
			r.First = at
		}
		r.Last = max(r.Last, at)
		if c.source.state == contentLost && slices.Contains(c.selectedIndexes, i) {
			countLost(r, at, c.source.onBehalfOf)
		}
	}
}

// countSkipped adds c's skipped deliveries to r's counts. It also lists up to
// tables.MaxNamed aliases and reused addresses in r.Aliases, so that the
// administrator can resubmit their mail with a separate request.
func countSkipped(r *tables.Request, c choice) {
	n := &r.Counts
	n.Matched += c.alreadySent + c.moved + c.removed + c.aliased + c.reused + n.Relay.Add(c.relaySkips)
	n.AlreadySent += c.alreadySent
	n.InProgress += c.underway // the part of AlreadySent that another request is still sending
	n.Moved += c.moved
	n.Removed += c.removed
	n.External += c.external // external addresses aren't included in Matched
	n.Aliased += c.aliased
	n.Reused += c.reused

	for _, skipped := range c.aliases {
		i := slices.IndexFunc(r.Aliases, func(a tables.RequestAlias) bool { return a.Address == skipped.Address })
		switch {
		case i >= 0:
			a := &r.Aliases[i]
			a.First, a.Last = min(a.First, skipped.First), max(a.Last, skipped.Last)
		case len(r.Aliases) < tables.MaxNamed:
			r.Aliases = append(r.Aliases, skipped)
		}
	}
}

// countLost records a delivery, made at the given time, whose content no member
// has anymore. member is the one that should have resubmitted it from its
// Primary Safety Net.
//
// r keeps one gap [Start, End) per such member, which grows to cover all of
// that member's lost deliveries. Gaps with a zero Count are left alone, because
// they represent an unknown amount of expired or purged mail.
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
