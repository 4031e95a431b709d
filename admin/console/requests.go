package console

import (
	"cmp"
	"net/http"
	"net/url"
	"path"
	"time"

	"mailraft/admin/api"
)

// requestLine is a resubmit request.
type requestLine struct {
	api.Request
	Mark                      string
	Target                    string // whose mail is sent again
	From, Until, Asked        *timeText
	LeftText                  string
	SentShare, DeliveredShare float64
}

var requestMarks = map[api.RequestState]string{api.RequestRunning: "again", api.RequestCompleted: "ok", api.RequestCancelled: "none", api.RequestFailed: "no"}

func describeRequest(m moment, r *api.Request) requestLine {
	all := float64(max(r.Matched, r.Sent, 1))
	l := requestLine{Request: *r, Mark: cmp.Or(requestMarks[r.State], "warn"), From: m.Minute(r.Start), Until: m.Minute(r.End), Asked: m.Minute(r.Created),
		Target: cmp.Or(r.Database, r.Recipient, r.MessageID, r.Sender), SentShare: float64(r.Sent) / all, DeliveredShare: float64(r.Delivered) / all}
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
	Requests []requestLine // the running ones
	All      []requestLine
}

func (c *Console) loadRequests(r *http.Request, m moment) (view, error) {
	v := view{Page: "requests", Title: "Resubmissions", Template: "requests", Regions: []string{"running", "requests-list"}, Every: 2 * time.Second}
	list, err := read[api.List[api.Request]](r.Context(), c, replyTime, "/v1/requests", url.Values{"all": {"true"}})
	if err != nil {
		return v, err
	}
	p := requestsPage{moment: m, All: describeRequests(m, list.Items)}
	for _, line := range p.All {
		if line.IsOpen() {
			p.Requests = append(p.Requests, line)
		}
	}
	v.Data = &p
	return v, nil
}

type requestPage struct {
	moment
	requestLine
}

func (c *Console) loadRequest(r *http.Request, m moment) (view, error) {
	id := path.Base(r.URL.Path)
	v := view{Page: "requests", Title: "Request " + id, Template: "request", Regions: []string{"request-state", "progress-now"}}
	doc, err := read[api.OneRequest](r.Context(), c, replyTime, "/v1/requests/"+url.PathEscape(id), nil)
	if err != nil {
		return v, err
	}
	// The counts of the whole request, including the parts that other members serve.
	t := doc.Total
	doc.Matched, doc.Messages, doc.Sent, doc.Delivered, doc.Duplicates, doc.Failed = t.Matched, t.Messages, t.Sent, t.Delivered, t.Duplicates, t.Failed
	doc.Missing = t.Missing
	v.Data = &requestPage{m, describeRequest(m, &doc.Request)}
	return v, nil
}
