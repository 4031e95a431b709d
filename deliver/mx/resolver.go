// Package mx looks up a domain's mail servers (RFC 5321 §5.1). These are the
// hosts in its MX records or, if there are none, the domain itself. It also
// recognizes a null MX (RFC 7505), which means that the domain accepts no mail.
//
// The entry point is Resolver.Hosts. OwnHosts detects MX records that point
// back to us. Connecting to the servers is left to package remote.
//
// Resolver is a caching stub resolver. We don't use the standard library's
// because it can't distinguish between a nonexistent name, a missing record and
// a failing resolver.
package mx

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"mailraft/internal/mail"
)

const (
	maxHosts     = 10 // per domain; less preferred hosts are ignored
	maxAddresses = 4  // per host and IP version
)

// A Resolver looks up mail servers through recursive DNS resolvers and caches
// the results. It's safe for concurrent use, but its fields must be set before
// first use.
type Resolver struct {
	Servers []string // recursive resolvers as host:port, tried in order
	File    string   // path of a resolv.conf(5) file, used if Servers is empty
	// IsSelf reports whether a host belongs to our own cluster, so that sending
	// mail there would cause a loop. addr is zero when only the name is being
	// checked. If IsSelf is nil, no host matches.
	IsSelf func(name string, addr netip.Addr) bool

	mu           sync.Mutex
	cache        map[question]*answer
	failingSince time.Time // see FailingSince
}

// FailingSince returns the start of the current run of failed queries, or the
// zero time if the last query succeeded or none has been made. An answer that
// the name doesn't exist counts as a success, unless the resolver says the same
// of the root zone. Individual domains often fail, but a long run of failures
// points to a problem with the resolvers.
func (r *Resolver) FailingSince() time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.failingSince
}

func (r *Resolver) recordQuery(succeeded bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case succeeded:
		r.failingSince = time.Time{}
	case r.failingSince.IsZero():
		r.failingSince = time.Now()
	}
}

// currentServers returns the addresses of the DNS resolvers. It rereads r.File
// on each call to pick up changes.
func (r *Resolver) currentServers() ([]string, error) {
	if len(r.Servers) > 0 {
		return r.Servers, nil
	}
	c, err := dns.ClientConfigFromFile(r.File)
	if err != nil {
		return nil, fmt.Errorf("find DNS resolvers: %w", err)
	}
	var servers []string
	for _, s := range c.Servers {
		servers = append(servers, net.JoinHostPort(s, c.Port))
	}
	if len(servers) == 0 {
		return nil, fmt.Errorf("find DNS resolvers: %s contains no nameserver", r.File)
	}
	return servers, nil
}

// Host is one of a domain's mail servers.
type Host struct {
	Name  string // hostname without a trailing dot, or the IP address for an address literal
	Addrs []netip.Addr
}

// Hosts returns the mail servers for domain, which may be an address literal,
// in the order they should be tried. Servers with equal preference are shuffled
// (RFC 5321 §5.1).
//
// Any error is a *mail.Reply. Failed lookups are temporary, so an error is only
// permanent if DNS gave a definitive answer or the literal is unusable.
func (r *Resolver) Hosts(ctx context.Context, domain string) ([]Host, error) {
	if strings.HasPrefix(domain, "[") {
		return r.parseLiteral(domain)
	}

	a, err := r.lookup(ctx, domain, dns.TypeMX)
	if err != nil {
		return nil, lookupFailed(domain, err)
	}
	records, err := r.selectRecords(domain, a)
	if err != nil {
		return nil, err
	}

	var hosts []Host
	var failure error // most recent address lookup error
	loops := false
	preferred := 0 // number of hosts that are strictly preferred to the current record
	for i, record := range records {
		if i > 0 && record.Preference != records[i-1].Preference {
			preferred = len(hosts)
		}
		addrs, err := r.lookupAddresses(ctx, record.Mx)
		loops = slices.ContainsFunc(addrs, func(a netip.Addr) bool { return r.isSelf(record.Mx, a) })
		if loops {
			// selectRecords only recognizes our cluster by name, and this host
			// has one of our addresses. Drop the hosts of equal or worse
			// preference too, as they could send the mail back to us.
			hosts = hosts[:preferred]
			break
		}
		failure = cmp.Or(err, failure)
		if len(addrs) > 0 {
			hosts = append(hosts, Host{Name: strings.TrimSuffix(record.Mx, "."), Addrs: addrs})
		}
	}

	switch {
	case len(hosts) > 0:
		return hosts, nil
	case failure != nil: // a later lookup may succeed
		return nil, lookupFailed(domain, failure)
	case loops:
		return nil, mailLoop(domain)
	}
	return nil, mail.Replyf(550, "5.4.4", "no IP address found for any mail server for %s", domain)
}

// selectRecords returns the usable MX records from a, the answer to domain's MX
// query, in order of preference. If one of them names our own cluster, only
// strictly preferred records are kept, since the others could send the mail
// back to us (RFC 5321 §5.1).
func (r *Resolver) selectRecords(domain string, a *answer) ([]*dns.MX, error) {
	if a.nxdomain {
		return nil, mail.Replyf(550, "5.1.2", "the domain %s does not exist", domain)
	}
	// The answer is shared with the cache, so don't modify it.
	records := slices.Clone(a.mx)
	if len(records) == 1 && records[0].Mx == "." {
		return nil, mail.Replyf(556, "5.1.10", "%s does not accept mail (null MX)", domain)
	}
	if len(records) == 0 {
		records = []*dns.MX{{Mx: domain + "."}} // without MX records, the domain is its own mail server
	}
	// Ignore a null MX that's mixed in with other records.
	records = slices.DeleteFunc(records, func(mx *dns.MX) bool { return mx.Mx == "." })
	rand.Shuffle(len(records), func(i, j int) { records[i], records[j] = records[j], records[i] })
	slices.SortStableFunc(records, func(x, y *dns.MX) int { return cmp.Compare(x.Preference, y.Preference) })

	ours := slices.IndexFunc(records, func(mx *dns.MX) bool { return r.isSelf(mx.Mx, netip.Addr{}) })
	if ours >= 0 {
		preference := records[ours].Preference
		n := slices.IndexFunc(records, func(mx *dns.MX) bool { return mx.Preference == preference })
		records = records[:n]
	}
	if len(records) == 0 {
		return nil, mailLoop(domain)
	}
	return records[:min(len(records), maxHosts)], nil
}

func (r *Resolver) isSelf(name string, addr netip.Addr) bool {
	return r.IsSelf != nil && r.IsSelf(strings.ToLower(strings.TrimSuffix(name, ".")), addr)
}

func mailLoop(domain string) *mail.Reply {
	return mail.Replyf(554, "5.4.6", "mail for %s would loop, because its DNS records point to this server", domain)
}

func lookupFailed(domain string, err error) *mail.Reply {
	return mail.Replyf(451, "4.4.3", "cannot look up mail servers for %s: %v", domain, err)
}

// parseLiteral returns the host for an address literal such as [192.0.2.1] (RFC 5321
// §4.1.3).
func (r *Resolver) parseLiteral(domain string) ([]Host, error) {
	text := strings.TrimSuffix(strings.TrimPrefix(domain, "["), "]")
	if len(text) > 5 && strings.EqualFold(text[:5], "IPv6:") {
		text = text[5:]
	}
	a, err := netip.ParseAddr(text)
	if err != nil || a.Zone() != "" {
		return nil, mail.Replyf(550, "5.1.2", "%s is not a valid address literal", domain)
	}
	if r.isSelf(text, a) {
		return nil, mailLoop(domain)
	}
	return []Host{{Name: a.String(), Addrs: []netip.Addr{a}}}, nil
}

// lookupAddresses returns a host's addresses, alternating between IPv6 and
// IPv4. Query errors are returned only if no address was found. It isn't an
// error if the host doesn't exist or has no addresses.
func (r *Resolver) lookupAddresses(ctx context.Context, name string) ([]netip.Addr, error) {
	ipv6, err6 := r.lookup(ctx, name, dns.TypeAAAA)
	ipv4, err4 := r.lookup(ctx, name, dns.TypeA)
	var addrs []netip.Addr
	for i := range maxAddresses {
		for _, a := range []*answer{ipv6, ipv4} {
			if a != nil && i < len(a.addrs) {
				addrs = append(addrs, a.addrs[i])
			}
		}
	}
	if len(addrs) > 0 {
		return addrs, nil
	}
	return nil, errors.Join(err6, err4)
}
