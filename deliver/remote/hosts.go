package remote

import (
	"cmp"
	"sync"
	"time"

	"mailraft/deliver"
	"mailraft/internal/mail"
)

// hosts records the state of each host that MX records name, by address and port. Queues are
// for domains, but many domains may have the same host. Together they open no more
// connections to it than to any other server. If it is down, only one delivery at a time
// tries it, and those for other domains go to their next host.
type hosts struct {
	mu sync.Mutex
	m  map[string]*host
}

type host struct {
	open     int        // connections in use
	failures int        // in a row
	reply    mail.Reply // of the last failure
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

// enter reserves a connection to a host. If the host is down, enter returns the reason. last
// means that the message expires if it is not delivered now: then the host is tried even if
// it is down.
func (h *hosts) enter(addr string, limit int, last bool) (hostState, mail.Reply) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.m == nil {
		h.m = make(map[string]*host)
	}
	x := h.m[addr]
	if x == nil {
		h.forgetOne()
		x = &host{}
		h.m[addr] = x
	}
	now := time.Now()
	if !now.Before(x.until) {
		x.limit = 0
	}
	switch {
	case x.failures > 0 && now.Before(x.until) && !last:
		return hostDown, x.reply
	case x.open >= cmp.Or(x.limit, limit, hostMax):
		return hostFull, x.reply
	case x.failures > 0:
		x.until = now.Add(x.wait()) // the other deliveries wait for the result of this one
	}
	x.open++
	return hostReady, mail.Reply{}
}

// leave returns a reserved connection. failure is nil if the host could be used. It returns
// true if the host has refused a further connection while others are open. Then it is not
// down, and the delivery counts as not tried.
func (h *hosts) leave(addr string, failure *deliver.RecipientResult) (full bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	x := h.m[addr]
	x.open--
	switch {
	case failure == nil:
		x.failures, x.reply = 0, mail.Reply{}
	case failure.Busy && x.open > 0:
		x.limit, x.until = x.open, time.Now().Add(hostWaits[len(hostWaits)-1])
		return true
	default:
		x.failures++
		x.reply, x.until = failure.Reply, time.Now().Add(x.wait())
	}
	return false
}

func (x *host) wait() time.Duration { return hostWaits[min(x.failures, len(hostWaits))-1] }

// forgetOne makes room for another host. The caller holds mu.
func (h *hosts) forgetOne() {
	if len(h.m) < hostsKnown {
		return
	}
	for addr, x := range h.m {
		if x.open == 0 {
			delete(h.m, addr)
			return
		}
	}
}
