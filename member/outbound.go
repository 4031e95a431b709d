package member

import (
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"mailraft/deliver/mx"
	"mailraft/deliver/remote"
	"mailraft/internal/directory"
)

// newTransport returns the transport for SMTP and LMTP.
func (m *Member) newTransport() *remote.Transport {
	c := m.cfg.Deliver
	m.resolver = &mx.Resolver{Servers: c.Resolvers, File: "/etc/resolv.conf", Self: (&ownHosts{m: m}).contains}
	t := &remote.Transport{Host: m.cfg.Hostname, Source: c.Sources(), MessagesMax: c.MessagesMax, HostMax: c.ConnectionsHost,
		MX: m.resolver, Hop: m.nextHop, Credential: c.Login}
	if c.Hello != "" {
		t.Host = c.Hello
	}
	return t
}

// nextHop returns the settings for an address. Domains that are delivered by MX
// records and have no settings of their own use those for all such domains.
func (m *Engine) nextHop(addr string) directory.NextHop {
	v := m.fsm.View()
	defer v.Close()
	h, ok := v.NextHop(addr)
	if !ok && strings.HasPrefix(addr, directory.MX+":") {
		h, ok = v.NextHop(directory.MX + ":")
	}
	if !ok {
		h = directory.NextHop{Address: addr}
	}
	return h
}

// ownHosts recognises hosts that belong to this boundary, by the name of a member or
// an address of this machine. If MX records lead there, the mail would come back in a
// loop.
type ownHosts struct {
	m *Member

	mu  sync.Mutex
	at  time.Time
	own []netip.Addr
}

// addressesFor is how long the addresses of this machine are cached.
const addressesFor = 30 * time.Second

// contains reports whether a host belongs to this boundary. It is called with the
// name of a host, and then with each of its addresses.
func (l *ownHosts) contains(name string, addr netip.Addr) bool {
	if addr.IsValid() {
		return addr.IsLoopback() || addr.IsUnspecified() || slices.Contains(l.addresses(), addr)
	}
	c := l.m.cfg
	return strings.EqualFold(name, c.Hostname) || strings.EqualFold(name, c.Deliver.Hello) || l.m.isMember(name)
}

func (l *ownHosts) addresses() []netip.Addr {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.at) < addressesFor {
		return l.own
	}
	l.at, l.own = time.Now(), nil
	all, _ := net.InterfaceAddrs() // if this fails, only names are compared
	for _, a := range all {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			l.own = append(l.own, p.Addr().Unmap())
		}
	}
	return l.own
}
