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

// This file looks up the client's hostname for the Received header and for spam
// filters, which distrust clients that don't have one. An address's owner can
// put anything in its PTR record, so we use forward-confirmed reverse DNS: the
// name only counts if it resolves back to the same address.
//
// The lookup runs in the background, and only mail filters wait for it.

// A Resolver performs forward and reverse DNS lookups. *net.Resolver implements it.
type Resolver interface {
	LookupAddr(ctx context.Context, addr string) ([]string, error)
	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
}

// nameTimeout limits a whole lookup, including any wait for its turn under maxLookups.
const nameTimeout = 5 * time.Second

// maxLookups limits concurrent lookups. The connection limits aren't enough,
// because a lookup keeps its socket open even after the client disconnects.
const maxLookups = 1024

// nameLookup is a background lookup of one client's hostname. A nil *nameLookup
// behaves like a finished lookup that found nothing.
type nameLookup struct {
	done   chan struct{} // closed once name and failed are set
	name   string        // empty if there's no confirmed name
	failed bool          // DNS error or timeout, so the client may still have a name
}

// startNameLookup starts looking up addr's hostname. It returns nil if lookups
// are disabled or addr isn't a global unicast address, as with a client on
// localhost.
func (s *Server) startNameLookup(addr netip.Addr) *nameLookup {
	if s.cfg.Resolver == nil || !addr.IsGlobalUnicast() {
		return nil
	}

	l := &nameLookup{done: make(chan struct{})}
	go func() {
		defer close(l.done)
		ctx, cancel := context.WithTimeout(s.ctx, nameTimeout)
		defer cancel()
		select {
		case s.lookupSemaphore <- struct{}{}:
			defer func() { <-s.lookupSemaphore }()
		case <-ctx.Done():
			l.failed = true
			return
		}

		var err error
		l.name, err = lookupConfirmedName(ctx, s.cfg.Resolver, addr)
		dnsErr, ok := errors.AsType[*net.DNSError](err)
		notFound := ok && dnsErr.IsNotFound
		l.failed = err != nil && !notFound
	}()
	return l
}

// lookupConfirmedName returns the first name in addr's PTR records if it
// resolves back to addr, and "" otherwise.
func lookupConfirmedName(ctx context.Context, r Resolver, addr netip.Addr) (string, error) {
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

// await blocks until the lookup finishes and returns its result.
func (l *nameLookup) await() (name string, failed bool) {
	if l == nil {
		return "", false
	}
	<-l.done
	return l.name, l.failed
}

// peek returns the hostname without blocking, or "" if it isn't available yet.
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
