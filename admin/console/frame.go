package console

import (
	"html/template"
	"net/url"

	"mailraft/admin/api"
)

// frame is the data of the template "page", which surrounds the content of every page with the navigation and a
// footer. The frame tells the reader from which member and which time the page is, and warns if it is out of date.
type frame struct {
	view
	moment
	Body template.HTML

	Live string // address of the event stream that keeps this page up to date

	Boundary    string    // its name
	Seen        *timeText // the status is from this time
	LastContact *timeText // last contact of the member with a majority; nil while it has contact
	Zone        string    // all times are shown in this zone, such as "CET"
	User        string    // login name from the proxy
}

func (r *pageRequest) newFrame(v view, body template.HTML) frame {
	f := frame{
		view:     v,
		moment:   r.moment,
		Body:     body,
		Live:     r.access.base + "/live",
		User:     api.UserOf(r.Context()),
		Boundary: "mailraft",
		Seen:     r.At(r.Now),
		Zone:     r.format(r.Now, "MST"),
	}

	if v.Regions != nil {
		f.Live += "?page=" + url.QueryEscape(r.URL.RequestURI())
	}
	if r.Status != nil {
		f.Boundary = r.Status.Boundary.Name
	}
	if r.Stopped {
		f.LastContact = r.At(r.Status.Time)
	}
	return f
}

// keys are the keyboard shortcuts, which console.js implements.
var keys = []struct {
	Keys       string // separated by spaces
	Text       string
	NoHelpdesk bool
}{
	{Keys: "/", Text: "Find a message"},
	{Keys: "g o", Text: "Overview"},
	{Keys: "g q", Text: "Queues"},
	{Keys: "g m", Text: "Messages"},
	{Keys: "g d", Text: "Databases", NoHelpdesk: true},
	{Keys: "g r", Text: "Resubmissions"},
	{Keys: "g s", Text: "Settings", NoHelpdesk: true},
	{Keys: "j k", Text: "Next and previous row"},
	{Keys: "?", Text: "This list"},
	{Keys: "Esc", Text: "Close"},
}

func loadKeys(*pageRequest) (view, error) {
	return view{Title: "Keyboard shortcuts", Template: "keys", Dialog: true, Data: keys}, nil
}
