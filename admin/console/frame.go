package console

import (
	"html/template"
	"net/http"
	"net/url"

	"mailraft/admin/api"
)

// frame is the data of the template "page", which surrounds the content of every page with the navigation and a
// footer. The frame tells the reader from which member and which time the page is, and warns if it is out of date.
type frame struct {
	view
	Body template.HTML

	Live string // address of the event stream that keeps this page up to date

	Boundary, Member string    // names
	Version          string    // the member runs this version
	Running          int       // this many resubmit requests are open
	Seen             *timeText // the status is from this time
	LastContact      *timeText // last contact of the member with a majority; nil while it has contact
	Zone             string    // all times are shown in this zone, such as "CET"
	User             string    // login name from the proxy
	Connected        bool      // a member has replied
}

func (c *Console) newFrame(r *http.Request, v view, m moment, body template.HTML) frame {
	f := frame{
		view:     v,
		Body:     body,
		Live:     c.access.base + "/live",
		User:     api.UserOf(r.Context()),
		Boundary: "mailraft",
		Seen:     m.At(m.Now),
		Zone:     m.format(m.Now, "MST"),
	}
	if v.Regions != nil {
		f.Live += "?page=" + url.QueryEscape(r.URL.RequestURI())
	}
	if st := m.Status; st != nil {
		f.Connected = true
		f.Boundary = st.Boundary.Name
		f.Member = st.Member.Name
		f.Version = st.Member.Version
		f.Running = st.Requests.Open
	}
	if m.Stopped {
		f.LastContact = m.At(m.Status.Time)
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

func loadKeys(*http.Request, moment) (view, error) {
	return view{Title: "Keyboard shortcuts", Template: "keys", Dialog: true, Data: keys}, nil
}
