package admission

import (
	"context"
	"fmt"
	"net/http"
	"strings"
)

// An Agent answers HAProxy's agent checks. It maps the name of each database
// copy to the controller for its server.
type Agent map[string]*Controller

// ServeHTTP handles "GET /COPY?up=1&connections=200&queued=50". The agent check
// reads just one line and ignores the words that it doesn't know, so the limit
// goes in the reason phrase.
func (a Agent) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	var proxy proxyState
	_, err := fmt.Sscanf(req.URL.RawQuery, "up=%t&connections=%d&queued=%d", &proxy.isUp, &proxy.connections, &proxy.queued)
	controller := a[strings.TrimPrefix(req.URL.Path, "/")]
	if err != nil || controller == nil {
		http.NotFound(w, req) // HAProxy lifts the limit
		return
	}
	limit := controller.decideLimit(context.WithoutCancel(req.Context()), proxy)

	// net/http can't send a custom reason phrase.
	if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
		fmt.Fprintf(conn, "HTTP/1.0 200 maxconn:%d\r\nContent-Length: 0\r\n\r\n", limit) // HAProxy will ask again
		conn.Close()
	}
}
