package mx

import (
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// OwnHosts prevents mail loops. If the MX records of a domain lead to our own boundary, mail that we send there would
// come back again and again. OwnHosts recognises such hosts by the name of a member or by an address of this machine.
type OwnHosts struct {
	IsOwnName func(host string) bool

	mu  sync.Mutex
	at  time.Time    // when own was read
	own []netip.Addr // the addresses of this machine
}

// addressesFor is how long the addresses of this machine are cached.
const addressesFor = 30 * time.Second

// Contains reports whether a host belongs to this boundary. It is called with the
// name of a host, and then with each of its addresses.
func (h *OwnHosts) Contains(name string, addr netip.Addr) bool {
	if addr.IsValid() {
		return addr.IsLoopback() || addr.IsUnspecified() || slices.Contains(h.addresses(), addr)
	}
	return h.IsOwnName(name)
}

func (h *OwnHosts) addresses() []netip.Addr {
	h.mu.Lock()
	defer h.mu.Unlock()
	if time.Since(h.at) < addressesFor {
		return h.own
	}
	h.at = time.Now()
	h.own = nil
	all, _ := net.InterfaceAddrs() // if this fails, only names are compared
	for _, a := range all {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			h.own = append(h.own, p.Addr().Unmap())
		}
	}
	return h.own
}
