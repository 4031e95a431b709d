package admin

import (
	"net"
	"net/http"
	"sync"
	"time"

	"mailraft/internal/limit"

	"github.com/hashicorp/go-hclog"
)

// Limits for unauthenticated HTTP servers, whose responses are short.
const (
	maxPublicHeader     = 16 << 10
	maxPublicConns      = 1000
	publicHeaderTimeout = 10 * time.Second
	publicWriteTimeout  = time.Minute // pprof adds a profile's duration to this
)

// PublicServer returns an HTTP server for unauthenticated clients, such as
// health checkers. To keep an attacker from tying it up by holding connections
// open, it times out slow clients and, at the connection limit, evicts the
// connection that has been idle the longest. h cannot rely on reading request
// bodies.
func PublicServer(h http.Handler, log hclog.Logger) *http.Server {
	c := connTracker{slots: limit.NewSlots(maxPublicConns, 0 /* reserved */)}
	return &http.Server{
		Handler:           ignoreBodies(h),
		ReadHeaderTimeout: publicHeaderTimeout,
		WriteTimeout:      publicWriteTimeout,
		IdleTimeout:       2 * time.Minute,
		MaxHeaderBytes:    maxPublicHeader,
		ConnState:         c.trackState,
		ErrorLog:          log.StandardLogger(nil),
	}
}

// ignoreBodies wraps h so that the connection is closed after any request that
// has a body. Otherwise net/http would wait indefinitely for the rest of the
// body.
func ignoreBodies(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength != 0 {
			w.Header().Set("Connection", "close")
			if err := http.NewResponseController(w).SetReadDeadline(time.Now()); err != nil {
				panic(http.ErrAbortHandler) // the connection is already closed
			}
		}
		h.ServeHTTP(w, r)
	})
}

// connTracker caps a server's open connections. Once all slots are taken, a new
// connection evicts the one that has gone longest without making progress.
type connTracker struct {
	slots *limit.Slots
	conns sync.Map // map[net.Conn]*limit.Slot
}

// trackState is the http.Server.ConnState hook.
func (c *connTracker) trackState(conn net.Conn, state http.ConnState) {
	if state == http.StateNew {
		// No slots are reserved for known clients, so every client is treated alike.
		const isKnown = false
		slot := c.slots.Acquire(isKnown, func() { conn.Close() }) // called on eviction; StateClosed then releases the slot
		c.conns.Store(conn, slot)
		return
	}
	slot, ok := c.conns.Load(conn)
	switch {
	case !ok:
	case state == http.StateClosed || state == http.StateHijacked:
		c.conns.Delete(conn)
		slot.(*limit.Slot).Release()
	default:
		slot.(*limit.Slot).RecordProgress()
	}
}
