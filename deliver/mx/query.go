package mx

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"
)

// This file sends DNS queries and caches the answers. A negative answer can
// bounce mail, so we only trust one if the resolver shows no sign of being
// broken. Anything doubtful is treated as an error, which defers the mail.

const (
	queryTimeout = 5 * time.Second
	rootTimeout  = 2 * time.Second // for the query in deniesRoot, which some resolvers never respond to
	maxAliases   = 8               // limits the queries made while following CNAMEs

	// Cache limits. These override the records' own TTLs.
	minTTL          = 10 * time.Second
	maxTTL          = time.Hour
	maxNegativeTTL  = 5 * time.Minute // for NXDOMAIN and NODATA
	failureTTL      = 5 * time.Second // for failed queries
	maxCacheEntries = 20_000          // beyond this, random entries are evicted

	udpSize = 1232 // largest UDP response that avoids fragmentation on common networks
)

// question identifies a DNS query, and is the cache key.
type question struct {
	name       string // lowercase, with a trailing dot
	recordType uint16
}

// answer is the cached outcome of a DNS query, including a failed one. If the
// name exists but has no records of the requested type (NODATA), only expires
// is set.
type answer struct {
	nxdomain bool // the name doesn't exist
	mx       []*dns.MX
	addrs    []netip.Addr
	alias    string // CNAME target that the resolver didn't follow
	err      error  // set if no resolver gave a usable response
	expires  time.Time
}

// lookup returns the records of the given type for name, using the cache and
// following CNAMEs. A nonexistent name or missing record is an answer rather
// than an error.
func (r *Resolver) lookup(ctx context.Context, name string, recordType uint16) (*answer, error) {
	for range maxAliases {
		q := question{name: strings.ToLower(dns.Fqdn(name)), recordType: recordType}
		a := r.cachedAnswer(q)
		if a == nil {
			a = r.query(ctx, q)
			if ctx.Err() != nil {
				return nil, ctx.Err()
			}
			r.cacheAnswer(q, a)
		}
		if a.err != nil || a.alias == "" {
			return a, a.err
		}
		name = a.alias
	}
	return nil, fmt.Errorf("%s: too many aliases", name)
}

// cachedAnswer returns the cached answer to q, or nil if it's missing or expired.
func (r *Resolver) cachedAnswer(q question) *answer {
	r.mu.Lock()
	defer r.mu.Unlock()
	if a := r.cache[q]; a != nil && time.Now().Before(a.expires) {
		return a
	}
	return nil
}

// cacheAnswer caches a, evicting random entries if the cache is full.
func (r *Resolver) cacheAnswer(q question, a *answer) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.cache == nil {
		r.cache = make(map[question]*answer)
	}
	for old := range r.cache {
		if len(r.cache) < maxCacheEntries {
			break
		}
		delete(r.cache, old)
	}
	r.cache[q] = a
}

// query tries each resolver in turn until one gives a definitive answer to q.
// If none does, or none is configured, the returned answer has err set. query
// records the outcome for FailingSince.
func (r *Resolver) query(ctx context.Context, q question) *answer {
	m := new(dns.Msg)
	m.SetQuestion(q.name, q.recordType)
	m.SetEdns0(udpSize, false /* dnssecOK */)

	servers, err := r.currentServers()
	for _, server := range servers {
		var reply *dns.Msg
		if reply, err = exchange(ctx, m, server); err != nil {
			continue
		}

		problem := dns.RcodeToString[reply.Rcode]
		switch {
		case reply.Rcode == dns.RcodeSuccess && isReferral(reply):
			problem = "a referral (not a recursive resolver)"
		case reply.Rcode == dns.RcodeNameError && deniesRoot(ctx, server):
			problem = "NXDOMAIN, even for the root zone (it cannot resolve any domain)"
		case reply.Rcode == dns.RcodeSuccess, reply.Rcode == dns.RcodeNameError:
			r.recordQuery(true /* succeeded */)
			return parseAnswer(reply, q)
		}
		err = fmt.Errorf("%s %s: resolver %s returned %s", q.name, dns.TypeToString[q.recordType], server, problem)
	}

	if ctx.Err() == nil {
		r.recordQuery(false /* succeeded */)
	}
	return &answer{err: err, expires: time.Now().Add(failureTTL)}
}

// deniesRoot reports whether server returns NXDOMAIN for the root zone, as a
// resolver without Internet access may. Such a resolver claims that no domain
// exists, so we must not bounce mail on its word.
func deniesRoot(ctx context.Context, server string) bool {
	ctx, cancel := context.WithTimeout(ctx, rootTimeout)
	defer cancel()
	m := new(dns.Msg)
	m.SetQuestion(".", dns.TypeNS)
	reply, err := exchange(ctx, m, server)
	return err == nil && reply.Rcode == dns.RcodeNameError
}

// exchange sends m to server. It tries UDP up to twice in case of packet loss,
// and falls back to TCP if the response is truncated.
func exchange(ctx context.Context, m *dns.Msg, server string) (reply *dns.Msg, err error) {
	for _, network := range []string{"udp", "udp", "tcp"} {
		if network == "tcp" && (reply == nil || !reply.Truncated) {
			break
		}
		c := dns.Client{Net: network, Timeout: queryTimeout, UDPSize: udpSize}
		var got *dns.Msg
		if got, _, err = c.ExchangeContext(ctx, m.Copy(), server); err != nil {
			continue
		}
		reply = got
		if network == "tcp" || !got.Truncated {
			return reply, nil
		}
	}
	if err == nil {
		err = errors.New("truncated response")
	}
	return nil, fmt.Errorf("query %s: %w", server, err)
}

// parseAnswer extracts the records that q asked for from m, which may also
// contain the CNAME chain leading to them.
func parseAnswer(m *dns.Msg, q question) *answer {
	a := &answer{}
	ttl := maxTTL
	lastCNAMETarget := ""
	for _, rr := range m.Answer {
		ttl = min(ttl, time.Duration(rr.Header().Ttl)*time.Second)
		if c, ok := rr.(*dns.CNAME); ok {
			lastCNAMETarget = strings.ToLower(c.Target)
		} else if rr.Header().Rrtype == q.recordType {
			a.addRecord(rr)
		}
	}

	if len(a.mx) == 0 && len(a.addrs) == 0 {
		// Either the records don't exist, or the resolver stopped at a CNAME.
		// An SOA record means that it followed the chain to the end.
		a.nxdomain = m.Rcode == dns.RcodeNameError
		if !a.nxdomain && findSOA(m) == nil {
			a.alias = lastCNAMETarget // empty unless there's a CNAME for lookup to follow
		}
		ttl = min(ttl, negativeTTL(m), maxNegativeTTL)
	}

	a.expires = time.Now().Add(max(ttl, minTTL))
	return a
}

// addRecord adds rr to a. It ignores empty records, which only a broken or
// malicious server would send.
func (a *answer) addRecord(rr dns.RR) {
	var ip []byte
	switch rr := rr.(type) {
	case *dns.MX:
		if rr.Mx != "" {
			a.mx = append(a.mx, rr)
		}
	case *dns.A:
		ip = rr.A.To4()
	case *dns.AAAA:
		ip = rr.AAAA
	}
	if addr, ok := netip.AddrFromSlice(ip); ok {
		a.addrs = append(a.addrs, addr.Unmap())
	}
}

// findSOA returns the SOA record in m's authority section, or nil. In a
// negative answer, it confirms that the requested record doesn't exist (RFC
// 2308 §2.2).
func findSOA(m *dns.Msg) *dns.SOA {
	for _, rr := range m.Ns {
		if soa, ok := rr.(*dns.SOA); ok {
			return soa
		}
	}
	return nil
}

// isReferral reports whether m merely points to other name servers (RFC 2308
// §2.2). A referral says nothing about whether the record exists.
func isReferral(m *dns.Msg) bool {
	hasServers := slices.ContainsFunc(m.Ns, func(rr dns.RR) bool { _, ok := rr.(*dns.NS); return ok })
	return len(m.Answer) == 0 && hasServers && findSOA(m) == nil
}

// negativeTTL returns how long the negative answer m may be cached (RFC 2308 §5).
func negativeTTL(m *dns.Msg) time.Duration {
	if soa := findSOA(m); soa != nil {
		return time.Duration(min(soa.Hdr.Ttl, soa.Minttl)) * time.Second
	}
	return minTTL
}
