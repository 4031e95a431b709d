package console

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"strings"
	"time"

	"mailraft/internal/await"
)

// This file keeps an open page up to date. The script of the page opens a stream of server-sent events. The console
// loads the page again every second or so, and sends the HTML of those regions (elements with an id) that have
// changed. So the same templates serve the first view and all updates.

// region is one event of the stream: new HTML for the element with an id.
type region struct {
	ID   string `json:"region"`
	HTML string `json:"html"`
}

// liveEvery is how often a page is updated, unless it asks for less.
const liveEvery = time.Second

// serveLive sends the regions of one page that have changed, until the browser leaves the page. While no member
// answers, it sends the event "lost". If the request names no page, serveLive updates only the frame that all pages
// share. Pages without regions use this, because loading a page can be expensive: each search asks all members and is
// logged.
func (c *Console) serveLive(w http.ResponseWriter, r *http.Request) {
	if strings.Contains(r.Header.Get("Accept"), "text/html") { // a link on another site could repeat a search for ever
		refuse(w, http.StatusNotAcceptable, "This URL is only for the console's live updates.")
		return
	}

	// Find the loader of the page that the browser shows.
	load := loadNothing
	request := &pageRequest{Console: c, Request: r.Clone(r.Context())}
	if text := r.URL.Query().Get("page"); text != "" {
		page, err := url.Parse(text)
		if err == nil {
			request.URL = page
			request.SetPathValue("id", path.Base(page.Path)) // Handler sets no path values
			_, pattern := c.mux.Handler(request.Request)
			load = c.pages[pattern]
		}
		if err != nil || load == nil {
			refuse(w, http.StatusNotFound, "Page %q not found.", text)
			return
		}
	}

	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("X-Accel-Buffering", "no") // nginx would hold events back
	stream := http.NewResponseController(w)

	sent := map[string]string{}
	for {
		v, err := request.sendRegions(w, load, sent)
		if err != nil || stream.Flush() != nil {
			return // the browser connects again
		}
		if v.Final { // the page will not change any more, so only the frame is updated from now on
			load = loadNothing
		}
		if !await.Sleep(r.Context(), max(v.Every, liveEvery)) {
			return
		}
	}
}

// sendRegions writes the regions of a page that differ from those that were sent before. It returns the page.
// The caller learns of a closed connection when it flushes w.
func (r *pageRequest) sendRegions(w http.ResponseWriter, load loader, sent map[string]string) (view, error) {
	v, err := r.load(load)
	if err != nil {
		text, _ := json.Marshal(describeError(err).Title)
		fmt.Fprintf(w, "event: lost\ndata: %s\n\n", text)
		return view{}, nil
	}

	f := r.newFrame(v, "")
	regions := map[string]any{"open": f, "foot": f} // the data for the template of each region
	if v.Page != overviewPage {                     // whose headline already says that it is out of date
		regions["outdated"] = f
	}
	for _, id := range v.Regions {
		regions[id] = v.Data
	}

	for id, data := range regions {
		html, err := r.render(id, data)
		if err != nil {
			return v, err
		}
		if was, ok := sent[id]; ok && was == string(html) {
			continue
		}

		sent[id] = string(html)
		event, _ := json.Marshal(region{ID: id, HTML: string(html)}) // strings cannot fail
		fmt.Fprintf(w, "data: %s\n\n", event)
	}

	fmt.Fprint(w, "event: seen\ndata: \n\n") // the connection works, though nothing has changed
	return v, nil
}
