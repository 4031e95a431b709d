package console

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"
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
		refuse(w, http.StatusNotAcceptable, "This address is only for the script of the console.")
		return
	}
	load := loadNothing
	request := r
	if text := r.URL.Query().Get("page"); text != "" {
		page, err := url.Parse(text)
		if err == nil {
			load, request = c.findLoader(r, page)
		}
		if err != nil || load == nil {
			refuse(w, http.StatusNotFound, "There is no page %q.", text)
			return
		}
	}
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("X-Accel-Buffering", "no") // nginx would hold events back
	stream := http.NewResponseController(w)
	sent := map[string]string{}
	tick := time.NewTimer(0)
	defer tick.Stop()
	for {
		select {
		case <-r.Context().Done():
			return
		case <-tick.C:
		}
		v, err := c.sendRegions(w, request, load, sent)
		if err != nil || stream.Flush() != nil {
			return // the browser connects again
		}
		if v.Final { // the page will not change any more, so only the frame is updated from now on
			load = loadNothing
		}
		tick.Reset(max(v.Every, liveEvery))
	}
}

// findLoader returns the loader of a page, and a request for it. The loader is nil if there is no such page.
func (c *Console) findLoader(r *http.Request, page *url.URL) (loader, *http.Request) {
	request := r.Clone(r.Context())
	request.URL = page
	_, pattern := c.mux.Handler(request)
	return c.pages[pattern], request
}

// sendRegions writes the regions of a page that differ from those that were sent before. It returns the page.
func (c *Console) sendRegions(w http.ResponseWriter, r *http.Request, load loader, sent map[string]string) (view, error) {
	v, m, err := c.load(r, load)
	if err != nil {
		text, _ := json.Marshal(describeError(err).Title)
		_, err = fmt.Fprintf(w, "event: lost\ndata: %s\n\n", text)
		return view{}, err
	}
	f := c.newFrame(r, v, m, "")
	regions := map[string]any{"open": f, "foot": f} // the data for the template of each region
	if v.Page != overviewPage {                     // whose headline already says that it is out of date
		regions["outdated"] = f
	}
	for _, id := range v.Regions {
		regions[id] = v.Data
	}
	for id, data := range regions {
		html, err := c.render(id, data)
		if err != nil {
			return v, err
		}
		if was, ok := sent[id]; ok && was == string(html) {
			continue
		}
		sent[id] = string(html)
		event, _ := json.Marshal(region{ID: id, HTML: string(html)}) // strings cannot fail
		if _, err := fmt.Fprintf(w, "data: %s\n\n", event); err != nil {
			return v, err
		}
	}
	_, err = fmt.Fprint(w, "event: seen\ndata: \n\n") // the connection works, though nothing has changed
	return v, err
}
