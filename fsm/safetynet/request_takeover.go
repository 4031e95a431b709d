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

// RequestOfActivation returns the request that the next activation of a database creates, for all mail that was delivered
// from start until now. It takes over the unsent mail of earlier activations' requests, so it may begin before start.
// spared names the mailboxes that are known to have the older part of this mail, and may be nil.
func RequestOfActivation(t tables.Tables, d tables.Database, start mail.Time, spared *tables.Spared, now mail.Time) tables.Request {
	r := tables.Request{Database: d.Name, Activation: d.Activation + 1, Start: start, End: now + 1, Spared: spared}
	r.Gaps = findGaps(t, r, now)
	for _, old := range unsentRequests(t, d.Name) {
		extend(t, &r, &old.Request, old.from, now)

		// No mailbox is spared the unsent mail, because the copy may lack it in any mailbox. Only deliveries before
		// Spared.Before are skipped, so that time is lowered, in a copy of the caller's value.
		if r.Spared != nil {
			r.Spared = new(*r.Spared)
			r.Spared.Before = min(r.Spared.Before, old.from)
		}
	}
	return r
}

// AddActivationRequest stores the result of RequestOfActivation, and ends the requests whose unsent mail it takes over.
// A request that has sent everything continues until its mail is delivered, because queued mail follows the active copy
// by itself.
func AddActivationRequest(t *tables.Tx, r tables.Request) tables.Request {
	reason := fmt.Sprintf("taken over by request %d", t.Settings().Boundary.LastRequest+1)
	for _, old := range unsentRequests(t.Tables, r.Database) {
		e := t.EditRequest(old.ID)
		endRequest(t, e, tables.RequestCancelled, reason, "")
		e.UnsentFrom = 0 // the new request is responsible for that mail
	}
	r.RetryCursor = tables.Tab(tables.TabDue) // begin with the mail that is still queued; see retryQueuedMail
	return addRequest(t, r)
}

// AddDatabaseRequest stores a request that repeats the deliveries of an interval to the active copy of a database.
func AddDatabaseRequest(t *tables.Tx, r tables.Request) {
	r.Gaps = findGaps(t.Tables, r, t.Now())
	addRequest(t, r)
}

// extend makes the request next cover the unsent mail of the request old, which begins at the time unsent.
//
// It also corrects the gaps of next. They were computed from the hold time, but old has kept (pinned) the mail that it
// still needed beyond that time. Without the correction, next would report mail as lost that is still there.
func extend(t tables.Tables, next, old *tables.Request, unsent, now mail.Time) {
	next.Start = min(next.Start, unsent)
	addGap := func(g tables.RequestGap) {
		next.Gaps = append(cutGaps(next.Gaps, g.Start, g.End), g)
		slices.SortFunc(next.Gaps, func(a, b tables.RequestGap) int { return cmp.Compare(a.Start, b.Start) })
	}

	// A request does not pin all the mail that its scan has passed. If some of that mail is unsent, and old is older than
	// the hold time, the mail may have expired. Then all gaps that follow from the hold time count.
	hasPassedUnsentMail := unsent < old.Position()
	if hasPassedUnsentMail && old.Created < HeldSince(t, old.Database, now) {
		for _, g := range findGaps(t, tables.Request{Database: old.Database, Start: unsent, End: old.End}, now) {
			addGap(g)
		}
		return
	}

	// Otherwise the unsent mail is still there, except in the gaps that old has found itself. Known gaps are not taken
	// over, because next tries their deliveries again.
	next.Gaps = cutGaps(next.Gaps, unsent, old.End)
	for _, g := range old.Gaps {
		g.Start = max(g.Start, unsent)
		isKnown := g.Count != 0
		if !isKnown && g.Start < g.End {
			addGap(g)
		}
	}

	// An operator may have purged mail that the scan of old had passed, because that mail was not pinned any more.
	passed := tables.Request{Database: old.Database, Start: unsent, End: old.Position()}
	for _, g := range purgedGaps(t, passed, HeldSince(t, old.Database, now)) {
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

// SentThrough returns the earliest delivery time that the requests of activations have not sent to the active copy of
// a database, but at most the present time. That copy is complete at most up to there.
func SentThrough(t *tables.Tx, database string) mail.Time {
	through := t.Now()
	for _, r := range unsentRequests(t.Tables, database) {
		through = min(through, r.from)
	}
	return through
}

// unsentRequest is a request that has not sent everything.
type unsentRequest struct {
	tables.Request
	from mail.Time // the earliest unsent mail was delivered at this time
}

// unsentRequests returns the open requests of a database's activations that have
// not sent everything.
func unsentRequests(t tables.Tables, database string) (rs []unsentRequest) {
	for r := range t.OpenRequests() {
		isOfActivation := r.Activation != 0 && r.Parent == 0 && tables.SameName(r.Database, database)
		if !isOfActivation {
			continue
		}
		if from, ok := findUnsent(t, &r); ok {
			rs = append(rs, unsentRequest{Request: r, from: from})
		}
	}
	return rs
}

// findUnsent returns the earliest delivery time that a request has not sent, or could not send. It returns false if the
// request has sent everything.
func findUnsent(t tables.Tables, r *tables.Request) (first mail.Time, ok bool) {
	// The numbers are those of the three cases at the top of this file. Position is the delivery time that the scan has reached.
	// Pins is true while an open request scans or has waiting deliveries, so it sets ok for case 2 as well.
	first, ok = r.Position(), Pins(r) // 1. the scan has not reached the delivery

	// 2. The delivery waits. The keys of a wait are sorted by time, so its first key is enough.
	for _, w := range r.Waiting {
		for k := range t.ScanPrefix(tables.WaitingKey(r.ID, w)) {
			first = min(first, tables.DeliveryOf(k).At)
			break
		}
	}

	// 3. The delivery is in a known gap.
	gaps := slices.Clone(r.Gaps)
	for _, id := range r.Children {
		child, _ := t.Request(id)
		gaps = append(gaps, child.Gaps...)
	}
	for _, g := range gaps {
		if g.Count > 0 {
			first, ok = min(first, g.Start), true
		}
	}
	return first, ok
}
