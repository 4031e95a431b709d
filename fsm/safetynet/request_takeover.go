package safetynet

import (
	"cmp"
	"fmt"
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// When another copy of a mailbox database becomes active, a resubmit request sends it the delivered mail
// that it lacks. If a further copy is activated before that request has sent everything, this copy may
// lack the rest, too. So the new request takes over the rest, and a database has at most one such request
// that still scans.
//
// A request goes through the deliveries of an interval in the order of their times (its scan). Its mail is unsent if
//
//  1. the scan has not reached the delivery, or
//  2. the delivery waits for a member that is not available, or
//  3. the delivery is in a known gap.
//
// A gap is a part of the interval whose mail cannot be sent. In a known gap (Count > 0), the request has found the
// deliveries, but no member had their content; a later request may have more luck. In any other gap, the mail is gone
// for good. The gaps of a request's Children, which count what shadow servers send, count as well.

// TakeOverRequests ends the unfinished requests of earlier activations of the
// database, and extends next to cover their unsent mail. The caller then adds next,
// in the same entry. A request that has sent everything continues until its mail is
// delivered, because queued mail follows the active copy by itself.
func TakeOverRequests(t *tables.Tx, next *tables.Request) {
	number := t.Settings().Boundary.LastRequest + 1
	for _, r := range unsentRequests(t, next.Database) {
		unsent := firstUnsent(t.Tables, r.Request, firstGap(t, r.Request))
		extend(t.Tables, next, r.Request, unsent, t.Now())
		endRequest(t, r, tables.RequestCancelled, fmt.Sprintf("taken over by request %d", number), "")
	}
}

// extend makes next cover the unsent mail of the older request r, which begins at the time unsent. It also corrects
// the gaps of next in that interval, because r has kept some mail from expiring.
func extend(t tables.Tables, next, r *tables.Request, unsent, now mail.Time) {
	next.Start = min(next.Start, unsent)
	addGap := func(g tables.RequestGap) {
		next.Gaps = append(cutGaps(next.Gaps, g.Start, g.End), g)
		slices.SortFunc(next.Gaps, func(a, b tables.RequestGap) int { return cmp.Compare(a.Start, b.Start) })
	}

	// Mail that the scan of r has passed without sending it may have expired, if r was created before HeldSince,
	// the time back to which delivered mail is kept.
	if unsent < r.Position() && r.Created < HeldSince(t, now) {
		for _, g := range findGaps(t, tables.Request{Database: r.Database, Start: unsent, End: r.End}, now) {
			addGap(g)
		}
		return
	}
	// Otherwise everything is still held, except where r has found gaps itself:
	// mail that its scan had not reached does not expire while r is open, and mail
	// that it has sent was delivered within the hold time.
	//
	// Gaps with known deliveries (Count > 0) are not taken over: next tries them
	// again.
	next.Gaps = cutGaps(next.Gaps, unsent, r.End)
	for _, g := range r.Gaps {
		g.Start = max(g.Start, unsent)
		if g.Count == 0 && g.Start < g.End {
			addGap(g)
		}
	}
	// An operator may have purged mail that the scan of r had passed, because r did not pin that mail any more.
	passed := tables.Request{Database: r.Database, Start: unsent, End: r.Position()}
	for _, g := range purgedGaps(t, passed, HeldSince(t, now)) {
		addGap(g)
	}
}

// cutGaps returns the gaps without the interval [from, to).
func cutGaps(gaps []tables.RequestGap, from, to mail.Time) (left []tables.RequestGap) {
	for _, g := range gaps {
		before, after := g, g
		before.End, after.Start = min(g.End, from), max(g.Start, to)
		for _, part := range []tables.RequestGap{before, after} {
			if part.Start < part.End {
				left = append(left, part)
			}
		}
	}
	return left
}

// FirstUnsentTo returns the earliest delivery time that the requests of activations
// have not sent to the active copy of a database. That copy is complete at most up
// to there. It returns false if everything was sent.
func FirstUnsentTo(t *tables.Tx, database string) (first mail.Time, ok bool) {
	for _, r := range unsentRequests(t, database) {
		at := firstUnsent(t.Tables, r.Request, firstGap(t, r.Request))
		if !ok || at < first {
			first, ok = at, true
		}
	}
	return first, ok
}

// unsentRequests returns the open requests of a database's activations that have
// not sent everything.
func unsentRequests(t *tables.Tx, database string) (rs []*tables.RequestEdit) {
	for _, r := range t.EditOpenRequests() {
		if isActivationOf(r.Request, database) && hasUnsent(r.Request, firstGap(t, r.Request)) {
			rs = append(rs, r)
		}
	}
	return rs
}

// isActivationOf reports whether an activation of the database has made the
// request.
func isActivationOf(r *tables.Request, database string) bool {
	return r.Activation != 0 && r.Parent == 0 && tables.SameName(r.Database, database)
}

// hasUnsent reports whether a request has something left to send, or could not send
// something. gap is its firstGap.
func hasUnsent(r *tables.Request, gap mail.Time) bool {
	return !r.Scanned || len(r.Waiting) > 0 || gap != 0
}

// firstUnsent returns the earliest delivery time that a request has not sent, or
// could not send. gap is its firstGap.
func firstUnsent(t tables.Tables, r *tables.Request, gap mail.Time) mail.Time {
	first := r.Position()
	for _, w := range r.Waiting {
		base := tables.WaitingKey(r.ID, w)
		for k := range t.ScanPrefix(base) {
			first = min(first, tables.DeliveryOf(k).At)
			break
		}
	}
	if gap != 0 {
		first = min(first, gap)
	}
	return first
}

// firstGap returns the start of the earliest known gap of a request and its children, or zero if there is none.
func firstGap(t *tables.Tx, r *tables.Request) mail.Time {
	gaps := slices.Clone(r.Gaps)
	for _, id := range r.Children {
		if c := t.EditRequest(id); c != nil {
			gaps = append(gaps, c.Gaps...)
		}
	}
	return firstKnownGap(gaps)
}

func firstKnownGap(gaps []tables.RequestGap) (first mail.Time) {
	for _, g := range gaps {
		if g.Count > 0 && (first == 0 || g.Start < first) {
			first = g.Start
		}
	}
	return first
}
