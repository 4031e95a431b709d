package view

import (
	"slices"
	"strconv"

	"mailraft/admin/api"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Request describes a resubmit request for administrators, with its progress and an estimate of the remaining
// time. Such a request searches the Safety Net for delivered mail, and sends that mail again. Its children, the
// shadow requests, send the mail that must come from the second member that keeps it.
//
// The Safety Net is the store of delivered mail. Two members keep each message in it: the primary server, which has
// delivered the message, and the shadow server, which stands in if the primary server cannot send it.
func Request(v *tables.View, r tables.Request, n Names, now mail.Time) api.Request {
	doc := api.Request{
		ID:            r.Name(),
		State:         api.RequestState(r.State.String()),
		OnBehalfOf:    n.Name(r.OnBehalfOf),
		RequestFilter: requestFilter(r),
		ResubmitTo:    r.ResubmitTo,
		CorrelationID: r.Correlation,
		Activation:    r.Activation,
		Again:         r.Again,
		Rate:          r.Rate,
		Reason:        r.Reason,
		By:            r.By,
		Created:       r.Created,
		Ended:         r.Ended,
		BackPressure:  r.ByBackPressure,
		StateReason:   r.StateReason,
		StateBy:       r.StateBy,
		RequestCounts: requestCounts(r, n),
		Position:      r.Position(),
		Scanned:       r.Scanned,
		Parent:        RequestID(r.Parent),
		Unresponsive:  n.Names(r.Unresponsive),
	}

	for _, id := range r.Children {
		doc.Children = append(doc.Children, RequestID(id))
	}
	for _, w := range r.Waiting {
		doc.Waiting = append(doc.Waiting, api.RequestWait{
			Member:         n.Name(w.Member),
			Count:          w.Count,
			Since:          w.Since,
			ContentMissing: w.ContentMissing,
		})
	}

	// An activation often has nothing to send, but an administrator expects some mail.
	isOfAdministrator := r.Activation == 0 && r.Parent == 0
	if isOfAdministrator && r.State == tables.RequestCompleted && !hasMatched(v, r) {
		doc.NoMatch = true
		doc.StateReason = "the Safety Net had no matching mail " + doc.Verb() + " in that time range"
	}

	doc.Progress = requestProgress(v, r)
	if r.State == tables.RequestRunning && doc.Progress > 0 && doc.Progress < 1 {
		doc.RemainingTime = mail.Duration(float64(now-r.Created) * (1 - doc.Progress) / doc.Progress)
	}
	return doc
}

// hasMatched reports whether a request or one of its shadow requests has matched a delivery.
func hasMatched(v *tables.View, r tables.Request) bool {
	return r.Counts.Matched > 0 || slices.ContainsFunc(r.Children, func(id uint64) bool {
		child, _ := v.Request(id)
		return child.Counts.Matched > 0
	})
}

// FindRequest returns the resubmit request with an ID, which is a number.
func FindRequest(v *tables.View, id string) (tables.Request, error) {
	n, err := strconv.ParseUint(id, 10, 64)
	r, ok := v.Request(n)
	if err != nil || !ok {
		return r, api.NotFoundf("resubmit request %q not found: it never existed, or ended more than request-retention ago", id)
	}
	return r, nil
}

// RequestID returns the ID of a resubmit request as text. For 0, which stands for no request, it is empty.
func RequestID(number uint64) string {
	if number == 0 {
		return ""
	}
	return strconv.FormatUint(number, 10)
}

// Plan describes the expected results of a resubmit request, for a dry run.
func Plan(v *tables.View, p safetynet.Plan, as api.AsOf) *api.Plan {
	n := NamesOf(v)
	root := Request(v, p.Request, n, as.Time)
	plan := &api.Plan{
		AsOf:          as,
		RequestFilter: root.RequestFilter,
		RequestCounts: root.RequestCounts,
		Waiting:       root.Waiting,
		Rate:          p.Rate,
		Duration:      mail.Duration(p.Time().Milliseconds()),
		Partial:       !p.Request.Scanned,
	}

	plan.Total.Add(&root)
	for _, s := range p.Shadows {
		shadow := Request(v, s, n, as.Time)
		shadow.ID = "" // it is created only when the request starts
		plan.Shadows = append(plan.Shadows, shadow)
		plan.Total.Add(&shadow)
	}
	return plan
}

func requestFilter(r tables.Request) api.RequestFilter {
	return api.RequestFilter{
		IDs:        r.IDs,
		Database:   r.Database,
		Recipients: r.Recipients,
		Sender:     r.Sender,
		MessageID:  r.MessageID,
		Start:      r.Start,
		End:        r.End,
		Returned:   r.Returned,
		Unrestored: RequestID(r.Unrestored),
	}
}

func requestCounts(r tables.Request, n Names) api.RequestCounts {
	total := api.RequestTotal{
		Matched:    r.Counts.Matched,
		Messages:   r.Counts.Messages,
		Sent:       r.Counts.Sent,
		Bytes:      r.Counts.Bytes,
		Delivered:  r.Counts.Delivered,
		Duplicates: r.Counts.Duplicates,
		Missing:    r.Counts.Missing,
		Failed:     r.Counts.Failed,
	}

	c := api.RequestCounts{RequestTotal: total, First: r.First, Last: r.Last, Aliases: r.Aliases}
	for _, s := range r.ServedBy {
		net := "primary"
		if s.Shadow {
			net = "shadow"
		}
		c.ServedBy = append(c.ServedBy, api.ServedBy{Member: n.Name(s.Member), SafetyNet: net, Count: s.Count})
	}

	for _, l := range []api.LeftOut{
		{Reason: api.LeftOutAlready, Count: r.Counts.AlreadySent - r.Counts.Underway}, // AlreadySent includes Underway
		{Reason: api.LeftOutUnderway, Count: r.Counts.Underway},
		{Reason: api.LeftOutMoved, Count: r.Counts.Moved},
		{Reason: api.LeftOutGone, Count: r.Counts.Removed},
		{Reason: api.LeftOutOutside, Count: r.Counts.Outside},
		{Reason: api.LeftOutAlias, Count: r.Counts.Aliased},
	} {
		if l.Count > 0 {
			c.LeftOut = append(c.LeftOut, l)
		}
	}

	for _, g := range r.Gaps {
		gap := api.RequestGap{Start: g.Start, End: g.End, Member: n.Name(g.Member), Count: g.Count, Purged: g.Purged}
		c.Gaps = append(c.Gaps, gap)
	}
	return c
}

// requestProgress returns the share of a request that is done, from 0 to 1: the progress of
// the search, multiplied by the share of recipients with a result. Shadow requests are
// included.
func requestProgress(v *tables.View, r tables.Request) float64 {
	wasAborted := r.State == tables.RequestCancelled || r.State == tables.RequestFailed
	if !r.Open() && !wasAborted {
		return 1
	}

	root := r
	if r.Parent != 0 {
		root, _ = v.Request(r.Parent) // a shadow request has no search of its own
	}
	share := scanProgress(v, root)

	done, all := 0, 0
	add := func(r tables.Request) {
		done += r.Counts.Delivered + r.Counts.Failed
		all += r.Counts.Sent
		for _, w := range r.Waiting {
			all += w.Count
		}
	}
	add(r)
	for _, id := range r.Children {
		c, _ := v.Request(id)
		add(c)
	}

	if all > 0 {
		share *= float64(done) / float64(all)
	}
	return share
}

// progressRowsMax limits the deliveries that are counted each time when a request is
// described.
const progressRowsMax = 5000

// scanProgress returns how much of the matching deliveries the search has passed, from 0 to
// 1. If there are too many to count, it compares the delivery times instead.
func scanProgress(v *tables.View, r tables.Request) float64 {
	behind, ahead, ok := safetynet.ScanProgress(v.Tables, &r, progressRowsMax)
	if ok && behind+ahead > 0 {
		return float64(behind) / float64(behind+ahead)
	}
	start, end := max(r.Start, r.First), r.End
	if d, ok := v.LastDelivery(r.Database, start, end); ok && r.Database != "" && !r.Returned {
		end = d.At
	}
	if r.Scanned || end <= start {
		return 1
	}
	passed := max(r.Position(), start) - start
	return min(float64(passed)/float64(end-start), 1)
}
