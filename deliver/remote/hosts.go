package remote

import (
	"cmp"
	"sync"
	"time"

	"mailraft/deliver"
	"mailraft/internal/mail"
)

// hosts limits the connections to the servers that MX records name, and remembers which of them
// are down. Package deliver does that for each domain, but many domains may share one host.
// Together they must open no more connections to it than to any other server. If the host is
// down, only one delivery at a time tries it, and the other deliveries go to their next host.
type hosts struct {
	mu     sync.Mutex
	byAddr map[string]*host // by address and port
}

type host struct {
	open     int        // connections in use
	failures int        // it counts the failures in a row
	reply    mail.Reply // the last failure had this reply
	limit    int        // lower limit of connections after the host has refused one; 0: none
	until    time.Time  // end of the lower limit, or of the wait after a failure
}

const (
	hostMax    = 20     // connections to one host, unless configured
	hostsKnown = 10_000 // in memory
)

// hostWaits are the waits between two attempts after the first failure, the second, and all
// further ones.
var hostWaits = [...]time.Duration{5 * time.Second, 15 * time.Second, time.Minute}

// hostState is the answer to a delivery that wants to use a host.
type hostState int

const (
	hostReady hostState = iota
	hostFull            // all connections are in use
	hostDown            // it has failed, and may not be tried yet
)

// enter reserves a connection to a host, if it returns hostReady. limit is the configured number of
// connections, or 0 for hostMax. If the host is down, the reply is that of its last failure. last means
// that the message expires if it is not delivered now: then the host is tried even if it is down.
func (h *hosts) enter(addr string, limit int, last bool) (hostState, mail.Reply) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.byAddr == nil {
		h.byAddr = make(map[string]*host)
	}
	server := h.byAddr[addr]
	if server == nil {
		h.forgetOne()
		server = &host{}
		h.byAddr[addr] = server
	}

	now := time.Now()
	if !now.Before(server.until) {
		server.limit = 0
	}
	switch {
	case server.failures > 0 && now.Before(server.until) && !last:
		return hostDown, server.reply
	case server.open >= cmp.Or(server.limit, limit, hostMax):
		return hostFull, server.reply
	case server.failures > 0:
		server.until = now.Add(server.wait()) // the other deliveries wait for the result of this one
	}

	server.open++
	return hostReady, mail.Reply{}
}

// leave returns a reserved connection. failure is nil if the host could be used. It returns
// true if the host has refused a further connection while others are open. Then it is not
// down, and the delivery counts as not tried.
func (h *hosts) leave(addr string, failure *deliver.RecipientResult) (full bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	server := h.byAddr[addr]
	server.open--
	switch {
	case failure == nil:
		server.failures, server.reply = 0, mail.Reply{}
	case failure.Busy && server.open > 0:
		server.limit = server.open
		server.until = time.Now().Add(hostWaits[len(hostWaits)-1])
		return true
	default:
		server.failures++
		server.reply = failure.Reply
		server.until = time.Now().Add(server.wait())
	}
	return false
}

// wait returns how long a host that has failed is left alone.
func (h *host) wait() time.Duration { return hostWaits[min(h.failures, len(hostWaits))-1] }

// forgetOne makes room for another host. The caller holds mu.
func (h *hosts) forgetOne() {
	if len(h.byAddr) < hostsKnown {
		return
	}
	for addr, x := range h.byAddr {
		if x.open == 0 {
			delete(h.byAddr, addr)
			return
		}
	}
}
