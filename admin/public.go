package admin

import (
	"net"
	"net/http"
	"sync"
	"time"

	"mailraft/internal/limit"

	"github.com/hashicorp/go-hclog"
)

// Limits of a server without authentication. Its replies are short.
const (
	publicHeaderMax  = 16 << 10
	publicConnsMax   = 1000
	publicHeaderTime = 10 * time.Second
	publicReplyTime  = time.Minute // profiles have their own time in addition
)

// PublicServer returns an HTTP server for clients without authentication, such as health checks. A stranger
// must not be able to block it by holding connections open. So it disconnects slow clients, and if there
// are too many connections, it closes the connection that has been inactive for the longest time.
func PublicServer(h http.Handler, log hclog.Logger) *http.Server {
	c := connTracker{places: limit.NewPlaces(publicConnsMax, 0)}
	return &http.Server{
		Handler:           ignoreBodies(h),
		ReadHeaderTimeout: publicHeaderTime,
		WriteTimeout:      publicReplyTime,
		IdleTimeout:       2 * time.Minute,
		MaxHeaderBytes:    publicHeaderMax,
		ConnState:         c.trackState,
		ErrorLog:          log.StandardLogger(nil),
	}
}

// ignoreBodies closes the connection after a request with a body. Otherwise net/http would wait
// for the rest of the body without a limit.
func ignoreBodies(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength != 0 {
			w.Header().Set("Connection", "close")
			if err := http.NewResponseController(w).SetReadDeadline(time.Now()); err != nil {
				panic(http.ErrAbortHandler) // the connection is closed
			}
		}
		h.ServeHTTP(w, r)
	})
}

// connTracker limits the connections of a server. Each connection occupies one of a fixed number of places, and
// loses it to a new connection if it has made no progress for the longest time.
type connTracker struct {
	places *limit.Places
	conns  sync.Map // from net.Conn to *limit.Place
}

// trackState is called by http.Server when the state of a connection changes.
func (c *connTracker) trackState(conn net.Conn, state http.ConnState) {
	if state == http.StateNew {
		const isKnown = false
		place := c.places.Enter(isKnown, func() { conn.Close() }) // the server reports StateClosed later
		c.conns.Store(conn, place)
		return
	}
	place, ok := c.conns.Load(conn)
	switch {
	case !ok:
	case state == http.StateClosed || state == http.StateHijacked:
		c.conns.Delete(conn)
		place.(*limit.Place).Leave()
	default:
		place.(*limit.Place).RecordProgress()
	}
}
