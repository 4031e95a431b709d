package console

import (
	"cmp"
	"net/url"
	"strings"
	"time"

	"mailraft/admin/api"
)

// This file has the pages that show the progress of resubmit requests. Such a request sends delivered mail again
// from the Safety Net: after a failover to a copy that is behind, or because an administrator has asked for it.
// The Safety Net keeps delivered mail for a limited time. A request first finds deliveries there (Matched), then
// queues them again (Sent), and last the mailboxes get them (Delivered).

// requestLine is a resubmit request as the pages show it.
type requestLine struct {
	api.Request
	Mark                      string    // symbol for its state, see marks
	Target                    string    // whose mail is sent again
	From, Until               *timeText // when this mail was first delivered
	Asked                     *timeText
	LeftText                  string  // the remaining time, if it is known
	SentShare, DeliveredShare float64 // for the progress bar, from 0 to 1
}

// requestMarks has the marks for the states of requests. All other states get a warning.
var requestMarks = map[api.RequestState]string{
	api.RequestRunning:   markAgain,
	api.RequestCompleted: markOK,
	api.RequestCancelled: markNone,
	api.RequestFailed:    markNo,
}

func describeRequest(m moment, r *api.Request) requestLine {
	all := float64(max(r.Matched, r.Sent, 1))
	l := requestLine{
		Request:        *r,
		Mark:           cmp.Or(requestMarks[r.State], markWarn),
		Target:         cmp.Or(r.Database, strings.Join(r.Recipients, ", "), r.MessageID, r.Sender, r.DescribeIDs(), "unrestored mail"),
		From:           m.Minute(r.Start),
		Until:          m.Minute(r.End),
		Asked:          m.Minute(r.Created),
		SentShare:      float64(r.Sent) / all,
		DeliveredShare: float64(r.Delivered) / all,
	}
	if r.RemainingTime > 0 {
		l.LeftText = formatAbout(r.RemainingTime)
	}
	return l
}

// describeRequests returns the lines of requests, without the requests that are parts of other requests.
func describeRequests(m moment, requests []api.Request) (lines []requestLine) {
	for _, r := range requests {
		if r.Parent == "" {
			lines = append(lines, describeRequest(m, &r))
		}
	}
	return lines
}

// IsOpen reports whether the request can still be paused or cancelled.
func (l requestLine) IsOpen() bool { return l.Ended == 0 }

// IsSuspended reports whether an administrator has paused the request.
func (l requestLine) IsSuspended() bool { return l.State == api.RequestSuspended }

type requestsPage struct {
	moment
	Requests []requestLine // the open requests
	All      []requestLine
}

func (r *pageRequest) loadRequests() (view, error) {
	v := view{
		Page:     "requests",
		Title:    "Resubmissions",
		Template: "requests",
		Regions:  []string{"running", "requests-list"},
		Every:    2 * time.Second,
	}
	list, err := read[api.List[api.Request]](r, replyTime, "/v1/requests", url.Values{"all": {"true"}})
	p := requestsPage{moment: r.moment, All: describeRequests(r.moment, list.Items)}
	for _, line := range p.All {
		if line.IsOpen() {
			p.Requests = append(p.Requests, line)
		}
	}
	v.Data = &p
	return v, err
}

type requestPage struct {
	moment
	requestLine
}

func (r *pageRequest) loadRequest() (view, error) {
	id := r.PathValue("id")
	v := view{Page: "requests", Title: "Request " + id, Template: "request", Regions: []string{"request-state", "progress-now"}}
	doc, err := read[api.OneRequest](r, replyTime, "/v1/requests/"+url.PathEscape(id), nil)
	// Show the counts of the whole request, including the parts that other members serve.
	doc.RequestTotal = doc.Total
	v.Data = &requestPage{moment: r.moment, requestLine: describeRequest(r.moment, &doc.Request)}
	return v, err
}
