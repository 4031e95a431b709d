package smtpd

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// Spam filters distrust a client without a host name, so this file looks the name up, for the filters and
// for the Received field. The owner of an address can put any name into its PTR record. Therefore the name
// counts only if it leads back to the address. The lookup runs beside the session, and only filters wait for it.

// Resolver looks up host names and addresses. *net.Resolver implements it.
type Resolver interface {
	LookupAddr(ctx context.Context, addr string) ([]string, error)
	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
}

const nameTimeout = 5 * time.Second

// lookupsMax limits the running lookups. Each holds a socket, even after its client has left, so the limits
// for connections do not bound them.
const lookupsMax = 1024

// nameLookup is the search for the name of one client. A nil nameLookup has found no name.
type nameLookup struct {
	done   chan struct{} // closed when the other fields are set
	name   string        // empty if there is no confirmed name
	failed bool          // the resolver gave no answer, so the client may have a name
}

// lookUpName starts to look up the name of a client. It returns nil for a client on this host.
func (s *Server) lookUpName(addr netip.Addr) *nameLookup {
	if s.cfg.Resolver == nil || !addr.IsGlobalUnicast() {
		return nil
	}

	l := &nameLookup{done: make(chan struct{})}
	go func() {
		defer close(l.done)
		ctx, cancel := context.WithTimeout(s.ctx, nameTimeout)
		defer cancel()
		select {
		case s.lookups <- struct{}{}:
			defer func() { <-s.lookups }()
		case <-ctx.Done():
			l.failed = true
			return
		}

		var err error
		l.name, err = findConfirmedName(ctx, s.cfg.Resolver, addr)
		dnsErr, ok := errors.AsType[*net.DNSError](err)
		isAbsent := ok && dnsErr.IsNotFound
		l.failed = err != nil && !isAbsent
	}()
	return l
}

// findConfirmedName returns the first name of addr if this name has the address, and otherwise "".
func findConfirmedName(ctx context.Context, r Resolver, addr netip.Addr) (string, error) {
	names, err := r.LookupAddr(ctx, addr.String())
	if len(names) == 0 {
		return "", err
	}
	network := "ip6"
	if addr.Is4() {
		network = "ip4"
	}
	addrs, err := r.LookupNetIP(ctx, network, names[0])
	if !slices.ContainsFunc(addrs, func(a netip.Addr) bool { return a.Unmap() == addr }) {
		return "", err
	}
	return strings.TrimSuffix(names[0], "."), nil
}

// await waits for the end of the lookup, and returns its result.
func (l *nameLookup) await() (name string, failed bool) {
	if l == nil {
		return "", false
	}
	<-l.done
	return l.name, l.failed
}

// peek returns the name if it is known by now, and otherwise "".
func (l *nameLookup) peek() string {
	if l == nil {
		return ""
	}
	select {
	case <-l.done:
		return l.name
	default:
		return ""
	}
}
