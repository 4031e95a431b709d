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

// This file keeps open pages up to date using server-sent events. While a
// page's script is connected, we rerun the page's loader about once a second
// and send the HTML for any regions (elements with an ID) that changed. Updates
// use the same templates as the initial page.
//
// Besides region updates, the stream has two named events. "seen" follows every
// successful load. "lost" reports a failed one, and makes the browser flag the
// page as stale.

// region is a stream event that carries new HTML for one element.
type region struct {
	ID   string `json:"region"`
	HTML string `json:"html"`
}

// liveInterval is the default and minimum time between page updates.
const liveInterval = time.Second

// serveLive streams a page's changed regions until the browser disconnects.
//
// The "page" query parameter gives the page's URL. Without it, only the frame
// (the navigation bar and footer) is updated. Pages that have no regions of
// their own leave the parameter out, because rerunning their loader can be
// expensive: a search, for example, queries every member and is logged.
func (c *Console) serveLive(w http.ResponseWriter, r *http.Request) {
	// Serve the stream only to the page's script, not to a browser that
	// navigates here. Otherwise a link on another site could make the user's
	// browser rerun a search forever.
	if strings.Contains(r.Header.Get("Accept"), "text/html") {
		deny(w, http.StatusNotAcceptable, "This URL is only for the console's live updates.")
		return
	}

	// Look up the loader for the page that the browser is showing. The frame
	// only needs the cluster's status, which is fetched before any loader runs.
	loadPage := loadStatusOnly
	request := &pageRequest{Console: c, Request: r.Clone(r.Context())}
	if text := r.URL.Query().Get("page"); text != "" {
		page, err := url.Parse(text)
		if err == nil {
			request.URL = page
			request.SetPathValue("id", path.Base(page.Path)) // mux.Handler doesn't set path values; {id} is always the last segment
			_, pattern := c.mux.Handler(request.Request)
			loadPage = c.pages[pattern]
		}
		if err != nil || loadPage == nil {
			deny(w, http.StatusNotFound, "Page %q not found.", text)
			return
		}
	}

	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("X-Accel-Buffering", "no") // stop nginx from buffering events
	stream := http.NewResponseController(w)

	loadPage = cacheNotFound(loadPage)
	sentByID := map[string]string{}
	for {
		v, err := request.sendRegions(w, loadPage, sentByID)
		if err != nil || stream.Flush() != nil {
			return // the browser will reconnect
		}
		if v.Final { // the page's own regions won't change again, so only update the frame
			loadPage = loadStatusOnly
		}
		if !await.Sleep(r.Context(), max(v.Interval, liveInterval)) {
			return
		}
	}
}

// cacheNotFound returns a loader that calls load until it fails with a 404, and
// then keeps returning that error. Otherwise, the page for an unknown message
// would search every member's tracking records once a second.
func cacheNotFound(load loader) loader {
	var notFound error
	return func(r *pageRequest) (view, error) {
		if notFound != nil {
			return view{}, notFound
		}
		v, err := load(r)
		if errorStatus(err) == http.StatusNotFound {
			notFound = err
		}
		return v, err
	}
}

// sendRegions loads a page and writes an event for each region whose HTML
// differs from its entry in sent, which it updates. It returns the loaded view.
// If loading fails, for example because no member is reachable, it writes a
// "lost" event instead and returns a nil error. Write errors are left for the
// caller to detect when it flushes w.
func (r *pageRequest) sendRegions(w http.ResponseWriter, loadPage loader, sent map[string]string) (view, error) {
	v, err := r.loadWithStatus(loadPage)
	if err != nil {
		text, _ := json.Marshal(r.describeError(err).Title)
		fmt.Fprintf(w, "event: lost\ndata: %s\n\n", text)
		return view{}, nil
	}

	f := r.newFrame(v, "" /* body */)
	// Collect the template data for each region ID. The frame has three
	// regions: the number of open resubmit requests in the navigation bar
	// ("open"), the footer ("foot"), and the warning that the data is stale
	// ("outdated").
	regions := map[string]any{"open": f, "foot": f}
	if v.Page != overviewPage { // the overview has this warning in its headline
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
		event, _ := json.Marshal(region{ID: id, HTML: string(html)}) // can't fail for strings
		fmt.Fprintf(w, "data: %s\n\n", event)
	}

	fmt.Fprint(w, "event: seen\ndata: \n\n") // keepalive, sent even if nothing changed
	return v, nil
}
