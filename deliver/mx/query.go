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

// This file sends DNS queries and caches the answers. An answer that a domain or record does not
// exist makes us return mail, so it is believed only from a resolver that shows no sign of being
// broken. Everything else is an error, and the mail waits.

const (
	queryTimeout = 5 * time.Second
	rootTimeout  = 2 * time.Second // for deniesRoot; some resolvers do not answer this question
	aliasesMax   = 8               // CNAME records to follow with further queries

	// How long an answer is cached, whatever its TTL.
	ttlMin         = 10 * time.Second
	ttlMax         = time.Hour
	negativeTTLMax = 5 * time.Minute // for a missing name or record
	failureTTL     = 5 * time.Second // for a failed query
	cacheMax       = 20_000          // answers

	udpSize = 1232 // largest answer by UDP that needs no fragments on common networks
)

type question struct {
	name       string // in lower case, with a dot at the end
	recordType uint16
}

// answer is the answer to a question. If the name exists, but has no such record, all
// fields except expires are empty. A failed query is an answer too, so that it is cached for a moment.
type answer struct {
	noName  bool // the name does not exist
	mx      []*dns.MX
	addrs   []netip.Addr
	alias   string // name to look up instead, if the resolver has not done that
	err     error  // no resolver has answered
	expires time.Time
}

// lookUp returns the answer to a question, from the cache if possible. It follows aliases.
func (r *Resolver) lookUp(ctx context.Context, name string, recordType uint16) (*answer, error) {
	for range aliasesMax {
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

// cachedAnswer returns nil if there is no valid answer.
func (r *Resolver) cachedAnswer(q question) *answer {
	r.mu.Lock()
	defer r.mu.Unlock()
	if a := r.cache[q]; a != nil && time.Now().Before(a.expires) {
		return a
	}
	return nil
}

// cacheAnswer adds an answer. If the cache is full it removes random ones.
func (r *Resolver) cacheAnswer(q question, a *answer) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.cache == nil {
		r.cache = make(map[question]*answer)
	}
	for old := range r.cache {
		if len(r.cache) < cacheMax {
			break
		}
		delete(r.cache, old)
	}
	r.cache[q] = a
}

// query sends a question to one resolver after the other, until one gives a definite
// answer.
func (r *Resolver) query(ctx context.Context, q question) *answer {
	m := new(dns.Msg)
	m.SetQuestion(q.name, q.recordType)
	m.SetEdns0(udpSize, false)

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
			r.recordQuery(true)
			return parseAnswer(reply, q)
		}
		err = fmt.Errorf("%s %s: resolver %s returned %s", q.name, dns.TypeToString[q.recordType], server, problem)
	}

	if ctx.Err() == nil {
		r.recordQuery(false)
	}
	return &answer{err: err, expires: time.Now().Add(failureTTL)}
}

// deniesRoot reports whether a resolver denies that the root zone exists, as one without a connection to
// the Internet may do. Then it denies that any domain exists, and mail must not be returned for that.
func deniesRoot(ctx context.Context, server string) bool {
	ctx, cancel := context.WithTimeout(ctx, rootTimeout)
	defer cancel()
	m := new(dns.Msg)
	m.SetQuestion(".", dns.TypeNS)
	reply, err := exchange(ctx, m, server)
	return err == nil && reply.Rcode == dns.RcodeNameError
}

// exchange sends a query to a server. It tries UDP twice, because packets can be lost, and
// TCP if the answer does not fit into a packet.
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

// parseAnswer returns the records of the wanted type. The message may also contain the
// aliases that lead to them.
func parseAnswer(m *dns.Msg, q question) *answer {
	a := &answer{}
	ttl := ttlMax
	target := "" // of the last alias
	for _, rr := range m.Answer {
		ttl = min(ttl, time.Duration(rr.Header().Ttl)*time.Second)
		if c, ok := rr.(*dns.CNAME); ok {
			target = strings.ToLower(c.Target)
		} else if rr.Header().Rrtype == q.recordType {
			a.addRecord(rr)
		}
	}

	if len(a.mx) == 0 && len(a.addrs) == 0 {
		a.noName = m.Rcode == dns.RcodeNameError
		if !a.noName && findSOA(m) == nil {
			a.alias = target // if there is one, the resolver has not followed it
		}
		ttl = min(ttl, negativeTTL(m), negativeTTLMax)
	}

	a.expires = time.Now().Add(max(ttl, ttlMin))
	return a
}

// addRecord ignores records without data, which only a faulty or hostile server sends.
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

// findSOA returns the SOA record of a negative answer, or nil if there is none. With it, the
// resolver confirms that the record does not exist (RFC 2308 §2.2).
func findSOA(m *dns.Msg) *dns.SOA {
	for _, rr := range m.Ns {
		if soa, ok := rr.(*dns.SOA); ok {
			return soa
		}
	}
	return nil
}

// isReferral reports whether the answer only names other servers (RFC 2308 §2.2). It does
// not mean that the record is missing.
func isReferral(m *dns.Msg) bool {
	hasServers := slices.ContainsFunc(m.Ns, func(rr dns.RR) bool { _, ok := rr.(*dns.NS); return ok })
	return len(m.Answer) == 0 && hasServers && findSOA(m) == nil
}

// negativeTTL returns how long a negative answer is valid (RFC 2308 §5).
func negativeTTL(m *dns.Msg) time.Duration {
	if soa := findSOA(m); soa != nil {
		return time.Duration(min(soa.Hdr.Ttl, soa.Minttl)) * time.Second
	}
	return ttlMin
}
