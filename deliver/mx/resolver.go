// Package mx is a caching stub resolver that finds the mail servers of a domain (RFC 5321 §5.1): the hosts in its MX
// records, or the domain's own addresses if there are none. It also finds out that a domain accepts no mail (RFC 7505).
//
// It queries the DNS resolvers itself, because the standard library does not distinguish
// between a missing name, a missing record and a resolver that fails. It caches the answers.
// It does not connect to mail servers.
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
	hostsMax     = 10 // hosts of a domain; those with a lower priority are ignored
	addressesMax = 4  // IPv4 addresses of a host, and as many IPv6 addresses
)

// Resolver finds mail servers with the help of DNS resolvers. Set the fields before the
// first use.
type Resolver struct {
	Servers []string // host:port of recursive resolvers, queried one after the other
	File    string   // file in the format of resolv.conf(5) with the resolvers, if Servers is empty
	// Self reports whether a host name or an address belongs to our own boundary, so that mail sent there would come
	// back. If Self is nil, no host does.
	Self func(name string, addr netip.Addr) bool

	mu           sync.Mutex
	cache        map[question]*answer
	failingSince time.Time // zero if the last query was answered
}

// FailingSince returns the time since which all queries have failed. It returns the zero
// time if the last query was answered, or if there was none. Failures of single domains are
// common, but a failure of all queries is a problem of the resolvers.
func (r *Resolver) FailingSince() time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.failingSince
}

func (r *Resolver) recordQuery(answered bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case answered:
		r.failingSince = time.Time{}
	case r.failingSince.IsZero():
		r.failingSince = time.Now()
	}
}

// currentServers returns the DNS resolvers. It reads the file each time, because the
// resolvers of a host can change.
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

// Host is a mail server of a domain.
type Host struct {
	Name  string // without a dot at the end; for an address literal, the address
	Addrs []netip.Addr
}

// Hosts returns the mail servers of a domain in the order in which they should be tried.
// Servers with the same preference are in random order (RFC 5321 §5.1).
//
// The error is a *mail.Reply. It is permanent only if the DNS has given a definite answer.
func (r *Resolver) Hosts(ctx context.Context, domain string) ([]Host, error) {
	if strings.HasPrefix(domain, "[") {
		return r.parseLiteral(domain)
	}

	a, err := r.lookUp(ctx, domain, dns.TypeMX)
	if err != nil {
		return nil, lookupFailed(domain, err)
	}
	records, err := r.selectRecords(domain, a)
	if err != nil {
		return nil, err
	}

	var hosts []Host
	var failure error // of the last host whose addresses could not be looked up
	reachesUs := false
	for _, record := range records {
		addrs, err := r.lookUpAddresses(ctx, record.Mx)
		reachesUs = slices.ContainsFunc(addrs, func(a netip.Addr) bool { return r.isSelf(record.Mx, a) })
		if reachesUs {
			break // ignore this host and those with a lower priority, as selectRecords does
		}
		failure = cmp.Or(err, failure)
		if len(addrs) > 0 {
			hosts = append(hosts, Host{Name: strings.TrimSuffix(record.Mx, "."), Addrs: addrs})
		}
	}

	switch {
	case len(hosts) > 0:
		return hosts, nil
	case failure != nil: // this host may be found later
		return nil, lookupFailed(domain, failure)
	case reachesUs:
		return nil, mailLoop(domain)
	}
	return nil, mail.Replyf(550, "5.4.4", "no IP address found for any mail server for %s", domain)
}

// selectRecords returns the MX records to use, in order. If one of them names this
// boundary, only those with a higher priority are used, so that mail does not loop
// (RFC 5321 §5.1).
func (r *Resolver) selectRecords(domain string, a *answer) ([]*dns.MX, error) {
	if a.noName {
		return nil, mail.Replyf(550, "5.1.2", "the domain %s does not exist", domain)
	}
	records := slices.Clone(a.mx)
	if len(records) == 1 && records[0].Mx == "." {
		return nil, mail.Replyf(556, "5.1.10", "%s does not accept mail (null MX)", domain)
	}
	if len(records) == 0 {
		records = []*dns.MX{{Mx: domain + "."}} // the implicit MX
	}
	records = slices.DeleteFunc(records, func(mx *dns.MX) bool { return mx.Mx == "." })
	rand.Shuffle(len(records), func(i, j int) { records[i], records[j] = records[j], records[i] })
	slices.SortStableFunc(records, func(x, y *dns.MX) int { return cmp.Compare(x.Preference, y.Preference) })

	ours := slices.IndexFunc(records, func(mx *dns.MX) bool { return r.isSelf(mx.Mx, netip.Addr{}) })
	if ours >= 0 {
		// Hosts with the same preference as ours are excluded, too.
		preference := records[ours].Preference
		n := slices.IndexFunc(records, func(mx *dns.MX) bool { return mx.Preference == preference })
		records = records[:n]
	}
	if len(records) == 0 {
		return nil, mailLoop(domain)
	}
	return records[:min(len(records), hostsMax)], nil
}

func (r *Resolver) isSelf(name string, addr netip.Addr) bool {
	return r.Self != nil && r.Self(strings.ToLower(strings.TrimSuffix(name, ".")), addr)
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

// lookUpAddresses returns the addresses of a host, alternating between IPv6 and IPv4. It
// returns an error only if it has found no address and a query has failed.
func (r *Resolver) lookUpAddresses(ctx context.Context, name string) ([]netip.Addr, error) {
	ipv6, err6 := r.lookUp(ctx, name, dns.TypeAAAA)
	ipv4, err4 := r.lookUp(ctx, name, dns.TypeA)
	var addrs []netip.Addr
	for i := range addressesMax {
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
