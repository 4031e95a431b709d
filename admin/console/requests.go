package console

import (
	"cmp"
	"net/url"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/phrase"
)

// This file implements the pages that show the progress of resubmit requests.

// requestLine is a resubmit request, formatted for display.
type requestLine struct {
	api.Request
	Mark        string    // status icon, such as markOK
	Target      string    // the filter that selects the mail
	From, Until *timeText // time range of the original deliveries
	// Asked is when the request was created.
	Asked        *timeText
	LeftText     string   // estimated time remaining; empty if unknown
	Shortcomings []string // what was skipped, is missing or has to wait
}

// requestMarks maps request states to icons. The other states, such as
// suspended and completed-with-failures, get markWarn.
var requestMarks = map[api.RequestState]string{
	api.RequestRunning:   markAgain,
	api.RequestCompleted: markOK,
	api.RequestCancelled: markNone,
	api.RequestFailed:    markNo,
}

// describeRequest formats r for display. Its counts include those of its shadow requests,
// which may do most of the work after a member has failed.
func describeRequest(snap snapshot, r api.Request, shadows []api.Request) requestLine {
	l := requestLine{
		Request:      r,
		Mark:         cmp.Or(requestMarks[r.State], markWarn),
		Target:       r.Summary() + phrase.Prefix(", redirected to ", r.ResubmitTo),
		From:         snap.Minute(r.Start),
		Until:        snap.Minute(r.End),
		Asked:        snap.Minute(r.Created),
		Shortcomings: api.Shortcomings(r, shadows),
	}
	for _, shadow := range shadows {
		l.RequestTotal.Add(&shadow)
		l.Skipped, l.ServedBy = slices.Concat(l.Skipped, shadow.Skipped), slices.Concat(l.ServedBy, shadow.ServedBy)
	}

	if r.NoMatch {
		l.Mark = markWarn
	}
	if r.RemainingTime > 0 {
		l.LeftText = formatAbout(r.RemainingTime)
	}
	return l
}

// describeRequests formats the top-level requests. Their counts include those
// of the shadow requests in the same list.
func describeRequests(snap snapshot, requests []api.Request) (lines []requestLine) {
	shadows := map[string][]api.Request{} // by parent ID
	for _, r := range requests {
		if r.Parent != "" {
			shadows[r.Parent] = append(shadows[r.Parent], r)
		}
	}

	for _, r := range requests {
		if r.Parent == "" {
			lines = append(lines, describeRequest(snap, r, shadows[r.ID]))
		}
	}
	return lines
}

// describeOpenRequests formats the top-level requests in the status. That omits
// finished shadow requests, so we reload each request that has any children.
func (r *pageRequest) describeOpenRequests() (lines []requestLine, err error) {
	for _, request := range r.Status.Requests.Items {
		if request.Parent != "" {
			continue
		}
		doc := api.OneRequest{Request: request}
		if len(request.Children) > 0 {
			if doc, err = read[api.OneRequest](r, readTimeout, "/v1/requests/"+request.ID, nil); err != nil {
				return nil, err
			}
		}
		lines = append(lines, describeRequest(r.snapshot, doc.Request, doc.Shadows))
	}
	return lines, nil
}

// IsOpen reports whether the request can still be suspended or canceled.
func (l requestLine) IsOpen() bool { return l.Ended == 0 }

func (l requestLine) IsSuspended() bool { return l.State == api.RequestSuspended }

type requestsPage struct {
	snapshot
	Requests []requestLine // open requests only; the "running" template, shared with the overview page, uses this name
	All      []requestLine
}

// loadRequests loads the page that lists all requests, including those that
// have ended.
func (r *pageRequest) loadRequests() (view, error) {
	v := view{
		Page:     "requests",
		Title:    "Resubmissions",
		Template: "requests",
		Regions:  []string{"running", "requests-list"},
		Interval: 2 * time.Second,
	}
	list, err := read[api.List[api.Request]](r, readTimeout, "/v1/requests", url.Values{"all": {"true"}})
	p := requestsPage{snapshot: r.snapshot, All: describeRequests(r.snapshot, list.Items)}
	slices.Reverse(p.All) // newest first
	for _, line := range p.All {
		if line.IsOpen() {
			p.Requests = append(p.Requests, line)
		}
	}
	v.Data = &p
	return v, err
}

type requestPage struct {
	snapshot
	requestLine
}

func (r *pageRequest) loadRequest() (view, error) {
	id := r.PathValue("id")
	v := view{Page: "requests", Title: "Request " + id, Template: "request"}
	v.Regions = []string{"request-state", "progress-now", "request-facts"}
	doc, err := read[api.OneRequest](r, readTimeout, "/v1/requests/"+url.PathEscape(id), nil)
	v.Data = &requestPage{snapshot: r.snapshot, requestLine: describeRequest(r.snapshot, doc.Request, doc.Shadows)}
	return v, err
}
