package mx

import (
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// OwnHosts recognizes MX hosts that point back to our own cluster, where
// sending mail would cause a loop. A host matches if it has a member's name or
// one of this machine's addresses. OwnHosts is safe for concurrent use.
type OwnHosts struct {
	// IsOwnName reports whether host is a member's name. It must not be nil.
	IsOwnName func(host string) bool

	mu        sync.Mutex
	refreshed time.Time    // when own was last refreshed
	own       []netip.Addr // this machine's addresses
}

// addressCacheTTL is how long we cache this machine's addresses.
const addressCacheTTL = 30 * time.Second

// Contains reports whether a host belongs to our cluster. It checks addr if
// that's valid, and name otherwise. It's meant for use as Resolver.IsSelf,
// which is called first with just the name and then with each address.
func (h *OwnHosts) Contains(name string, addr netip.Addr) bool {
	if addr.IsValid() {
		return addr.IsLoopback() || addr.IsUnspecified() || slices.Contains(h.addresses(), addr)
	}
	return h.IsOwnName(name)
}

func (h *OwnHosts) addresses() []netip.Addr {
	h.mu.Lock()
	defer h.mu.Unlock()
	if time.Since(h.refreshed) < addressCacheTTL {
		return h.own
	}
	h.refreshed = time.Now()
	h.own = nil
	all, _ := net.InterfaceAddrs() // on error, we just don't match any interface addresses
	for _, a := range all {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			h.own = append(h.own, p.Addr().Unmap())
		}
	}
	return h.own
}
