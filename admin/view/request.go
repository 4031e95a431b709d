package view

import (
	"slices"
	"strconv"

	"mailraft/admin/api"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// Request describes a resubmit request, including its progress and estimated
// time remaining. Its Counts exclude those of its shadow requests.
func Request(v *tables.View, r tables.Request, n Names, now mail.Time) api.Request {
	doc := api.Request{
		ID:              r.Name(),
		State:           api.RequestState(r.State.String()),
		OnBehalfOf:      n.Name(r.OnBehalfOf),
		RequestFilter:   requestFilter(r),
		ResubmitTo:      r.ResubmitTo,
		CorrelationID:   r.Correlation,
		Activation:      r.Activation,
		AllowDuplicates: r.AllowDuplicates,
		Rate:            r.Rate,
		Reason:          directory.HideLogins(r.Reason),
		By:              r.By,
		Created:         r.Created,
		Ended:           r.Ended,
		BackPressure:    r.ByBackPressure,
		StateReason:     r.StateReason,
		StateBy:         r.StateBy,
		RequestCounts:   requestCounts(r, n),
		Position:        r.Position(),
		Scanned:         r.Scanned,
		Parent:          RequestID(r.Parent),
		Unresponsive:    n.Names(r.Unresponsive),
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

	// Flag an administrator's request that matched nothing, since they were
	// expecting some mail. An empty result is normal for shadow requests and
	// automatic ones.
	isManual := !r.IsAutomatic() && r.Parent == 0
	if isManual && r.State == tables.RequestCompleted && !hasMatched(v, r) {
		doc.NoMatch = true
		doc.StateReason = "the Safety Net had no matching mail " + doc.Verb() + " in that time range"
	}

	doc.Progress = requestProgress(v, r)
	// Assume that the request continues at its average rate so far.
	if r.State == tables.RequestRunning && doc.Progress > 0 && doc.Progress < 1 {
		doc.RemainingTime = mail.Duration(float64(now-r.Created) * (1 - doc.Progress) / doc.Progress)
	}
	return doc
}

// hasMatched reports whether r or any of its shadow requests matched a delivery.
func hasMatched(v *tables.View, r tables.Request) bool {
	return r.Counts.Matched > 0 || slices.ContainsFunc(r.Children, func(id uint64) bool {
		child, _ := v.Request(id)
		return child.Counts.Matched > 0
	})
}

// LookupRequest returns the resubmit request with the given decimal ID. It
// returns a not-found error if the ID is invalid or unknown.
func LookupRequest(v *tables.View, id string) (tables.Request, error) {
	n, err := strconv.ParseUint(id, 10, 64)
	r, ok := v.Request(n)
	if err != nil || !ok {
		return r, api.NotFoundf("resubmit request %q not found: it never existed, or ended more than request-retention ago", id)
	}
	return r, nil
}

// RequestID formats a resubmit request's ID. It returns "" for 0, which means
// no request.
func RequestID(number uint64) string {
	if number == 0 {
		return ""
	}
	return strconv.FormatUint(number, 10)
}

// Plan describes the result of a resubmit request's dry run.
func Plan(v *tables.View, p safetynet.Plan, as api.AsOf) *api.Plan {
	n := NamesOf(v)
	root := Request(v, p.Request, n, as.Time)
	plan := &api.Plan{
		AsOf:          as,
		RequestFilter: root.RequestFilter,
		RequestCounts: root.RequestCounts,
		Waiting:       root.Waiting,
		Rate:          p.Rate,
		Duration:      mail.Duration(p.Duration().Milliseconds()),
		// The dry run may have timed out before it finished scanning.
		Partial: !p.Request.Scanned,
	}

	plan.Total.Add(&root)
	for _, s := range p.Shadows {
		shadow := Request(v, s, n, as.Time)
		shadow.ID = "" // not assigned until the request really starts
		plan.Shadows = append(plan.Shadows, shadow)
		plan.Total.Add(&shadow)
	}
	return plan
}

// requestFilter describes the mail that r selects.
func requestFilter(r tables.Request) api.RequestFilter {
	return api.RequestFilter{
		IDs:        r.IDs,
		Database:   r.Database,
		Recipients: r.Recipients,
		Sender:     r.Sender,
		MessageID:  r.MessageID,
		Start:      r.Start,
		End:        r.End,
		Bounced:    r.Bounced,
		Unrestored: RequestID(r.UnrestoredRequest),

		RelayFilter: api.RelayFilter(r.Relay),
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
		Stored:     r.Counts.Stored,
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

	// List the reasons why matching deliveries weren't resubmitted.
	for _, l := range []api.SkipCount{
		{Reason: api.SkipAlreadySent, Count: r.Counts.AlreadySent - r.Counts.InProgress}, // AlreadySent includes InProgress
		{Reason: api.SkipInProgress, Count: r.Counts.InProgress},
		{Reason: api.SkipMoved, Count: r.Counts.Moved},
		{Reason: api.SkipRemoved, Count: r.Counts.Removed},
		{Reason: api.SkipExternal, Count: r.Counts.External},
		{Reason: api.SkipAlias, Count: r.Counts.Aliased},
		{Reason: api.SkipReused, Count: r.Counts.Reused},
		{Reason: api.SkipResent, Count: r.Counts.Relay.Resent},
		{Reason: api.SkipUnknown, Count: r.Counts.Relay.Unknown},
		{Reason: api.SkipForbidden, Count: r.Counts.Relay.Forbidden},
		{Reason: api.SkipUnrouted, Count: r.Counts.Relay.Unrouted},
	} {
		if l.Count > 0 {
			c.Skipped = append(c.Skipped, l)
		}
	}

	for _, g := range r.Gaps {
		gap := api.RequestGap{Start: g.Start, End: g.End, Member: n.Name(g.Member), Count: g.Count, Purged: g.Purged}
		c.Gaps = append(c.Gaps, gap)
	}
	return c
}

// requestProgress estimates how much of r is done, from 0 to 1. A request scans
// the Safety Net for matching deliveries and queues them as it goes. The
// estimate is the scan's progress, multiplied by the fraction of the recipients
// found so far that have been delivered or have failed. Recipients count as
// found if r or its shadow requests have queued them (Counts.Sent), or if
// they're waiting for an unavailable member.
func requestProgress(v *tables.View, r tables.Request) float64 {
	wasAborted := r.State == tables.RequestCancelled || r.State == tables.RequestFailed
	if !r.IsOpen() && !wasAborted {
		return 1
	}

	root := r
	if r.Parent != 0 {
		root, _ = v.Request(r.Parent) // only the parent scans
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

// maxProgressRows limits how many deliveries scanProgress counts, since it runs
// every time a request is described.
const maxProgressRows = 5000

// scanProgress returns the fraction of the deliveries in r's time range that
// have been scanned. If there are too many to count, it estimates from the
// scan's position in the time range instead.
func scanProgress(v *tables.View, r tables.Request) float64 {
	scanned, remaining, ok := safetynet.ScanProgress(v.Tables, &r, maxProgressRows)
	if ok && scanned+remaining > 0 {
		return float64(scanned) / float64(scanned+remaining)
	}
	// Narrow the time range to the part that has mail, from the first match
	// (r.First) to the database's last delivery. LastDelivery doesn't see
	// bounced mail, so it's no guide for a request that selects those messages.
	start, end := max(r.Start, r.First), r.End
	if d, ok := v.LastDelivery(r.Database, start, end); ok && r.Database != "" && !r.Bounced {
		end = d.At
	}
	if r.Scanned || end <= start {
		return 1
	}
	passed := max(r.Position(), start) - start
	return min(float64(passed)/float64(end-start), 1)
}
