package console

import (
	"html/template"
	"net/url"

	"mailraft/admin/api"
)

// frame is the data for the "page" template, which wraps every page's content
// (the view) with the navigation bar and footer. From the snapshot of the
// cluster's status, it shows which member supplied the data and when, and warns
// if the data is stale.
type frame struct {
	view
	snapshot
	Body template.HTML

	Live string // URL of the event stream that updates this page

	Boundary    string    // cluster name, or "mailraft" if no member responded
	Seen        *timeText // when the status was fetched
	LastContact *timeText // when the member last had a leader; nil if it has one now
	Zone        string    // time zone of all displayed times, such as "CET"
	User        string    // username supplied by the reverse proxy, if any
}

func (r *pageRequest) newFrame(v view, body template.HTML) frame {
	f := frame{
		view:     v,
		snapshot: r.snapshot,
		Body:     body,
		Live:     r.access.pathPrefix + "/live",
		User:     api.UserFromContext(r.Context()),
		Boundary: "mailraft",
		Seen:     r.At(r.Now),
		Zone:     r.format(r.Now, "MST"),
	}

	// If any of the content updates live, tell the stream which page to reload.
	// Otherwise it only updates the frame.
	if v.Regions != nil {
		f.Live += "?page=" + url.QueryEscape(r.URL.RequestURI())
	}
	if r.Status != nil {
		f.Boundary = r.Status.Boundary.Name
	}
	// Without a leader, the member's state is frozen at Status.Time, the time
	// of the last change that it applied.
	if r.Stopped {
		f.LastContact = r.At(r.Status.Time)
	}
	return f
}

// keyboardShortcuts lists the shortcuts for the help dialog. They're
// implemented in console.js.
var keyboardShortcuts = []struct {
	Keys string // space-separated
	Text string
	// NoHelpdesk hides the entry from helpdesk users.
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
	return view{Title: "Keyboard shortcuts", Template: "keys", Dialog: true, Data: keyboardShortcuts}, nil
}
