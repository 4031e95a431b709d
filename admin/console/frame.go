package console

import (
	"html/template"
	"net/http"
	"net/url"
)

// frame has the data that all pages need.
type frame struct {
	Page, Title string
	Body        template.HTML
	Dialog      bool   // the body is usually shown above another page
	Live        string // address of the event stream for this page

	Boundary, Member, Version string
	Running                   int // resubmit requests
	Seen                      *timeText
	LastContact               *timeText // last contact of the member with a majority; nil while it has contact
	Zone                      string
	Connected                 bool
}

func (c *Console) newFrame(r *http.Request, v view, m moment, body template.HTML) frame {
	f := frame{Page: v.Page, Title: v.Title, Body: body, Dialog: v.Dialog, Boundary: "mailraft", Seen: m.At(m.Now), Zone: m.format(m.Now, "MST")}
	f.Live = c.access.base + "/live"
	if v.Regions != nil {
		f.Live += "?" + url.Values{"page": {r.URL.RequestURI()}}.Encode()
	}
	if m.Status != nil {
		st := m.Status
		f.Connected, f.Boundary, f.Member, f.Version, f.Running = true, st.Boundary.Name, st.Member.Name, st.Member.Version, st.Requests.Open
	}
	if m.Stopped {
		f.LastContact = m.At(m.Status.Time)
	}
	return f
}

// keys are the keyboard shortcuts, which console.js implements.
var keys = []struct {
	Keys []string
	Text string
}{
	{[]string{"/"}, "Find a message"},
	{[]string{"g", "o"}, "Overview"},
	{[]string{"g", "q"}, "Queues"},
	{[]string{"g", "m"}, "Messages"},
	{[]string{"g", "d"}, "Databases"},
	{[]string{"g", "r"}, "Resubmissions"},
	{[]string{"j", "k"}, "Next and previous row"},
	{[]string{"?"}, "This list"},
	{[]string{"Esc"}, "Close"},
}

func loadKeys(*http.Request, moment) (view, error) {
	return view{Title: "Keyboard shortcuts", Template: "keys", Dialog: true, Data: keys}, nil
}
