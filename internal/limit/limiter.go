// Package limit provides rate and concurrency limits for clients, and related
// measurements.
//
// A [Limiter] enforces a [Rate] with one token bucket per client network, using
// bounded memory. [Slots] caps the number of concurrent connections, evicting
// idle or slow ones to admit new ones. Callers decide which events to limit and
// how to respond to the client.
//
// [Meter] measures event rates and [Stopwatch] measures disk write latency,
// both for status reports.
package limit

import (
	"container/list"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/time/rate"
)

// MaxNetworks is the maximum number of networks that a Limiter tracks. Each
// takes about 450 bytes.
const MaxNetworks = 50_000

// Limiter is a token bucket rate limiter with a separate bucket for each client
// network (an IP prefix whose length the caller chooses). It is safe for
// concurrent use.
//
// To bound memory use, it evicts a network once it has been idle for Rate.Per
// and its bucket has refilled, since a new bucket starts out full anyway.
// Beyond MaxNetworks, it also evicts the least recently used network. This
// gains an attacker nothing, as anyone with that many networks already gets a
// full bucket for each.
type Limiter struct {
	rate Rate

	mu       sync.Mutex
	networks map[netip.Prefix]*list.Element
	recent   *list.List // LRU list of *network, most recent first
}

type network struct {
	prefix   netip.Prefix
	bucket   *rate.Limiter
	lastSeen time.Time
}

// New returns a Limiter that enforces r. If r is zero, it allows everything.
func New(r Rate) *Limiter {
	return &Limiter{rate: r, networks: map[netip.Prefix]*list.Element{}, recent: list.New()}
}

// Allow takes a token from the network's bucket and reports whether one was available.
func (l *Limiter) Allow(prefix netip.Prefix, now time.Time) bool {
	if l.rate.IsZero() {
		return true
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.useBucket(prefix, now).AllowN(now, 1)
}

// Refund returns the token that [Limiter.Allow] took.
func (l *Limiter) Refund(prefix netip.Prefix, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if e := l.networks[prefix]; e != nil {
		e.Value.(*network).bucket.ReserveN(now, -1)
	}
}

// Delay reserves a token from the network's bucket and returns how long the
// client must wait for it. If the wait would exceed maxWait, it reserves
// nothing and returns false.
func (l *Limiter) Delay(prefix netip.Prefix, now time.Time, maxWait time.Duration) (wait time.Duration, ok bool) {
	if l.rate.IsZero() {
		return 0, true
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	r := l.useBucket(prefix, now).ReserveN(now, 1)
	if wait = r.DelayFrom(now); wait > maxWait {
		r.CancelAt(now)
		return 0, false
	}
	return wait, true
}

// Backlog returns how long it will be until the last of the waits that
// [Limiter.Delay] has imposed on the network is over, or 0 if there are none.
// It doesn't take a token.
func (l *Limiter) Backlog(prefix netip.Prefix, now time.Time) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	e := l.networks[prefix]
	if e == nil {
		return 0
	}
	return e.Value.(*network).bucket.ReserveN(now, 0).DelayFrom(now)
}

// useBucket returns the network's bucket, marks it as used, and evicts old
// networks. l.mu must be held.
func (l *Limiter) useBucket(prefix netip.Prefix, now time.Time) *rate.Limiter {
	n := l.ensureNetwork(prefix)
	n.lastSeen = now
	l.evictNetworks(now)
	return n.bucket
}

// ensureNetwork returns the entry for prefix, creating it if necessary, and
// moves it to the front of the LRU list. l.mu must be held.
func (l *Limiter) ensureNetwork(prefix netip.Prefix) *network {
	if e := l.networks[prefix]; e != nil {
		l.recent.MoveToFront(e)
		return e.Value.(*network)
	}
	interval := max(l.rate.Per/time.Duration(l.rate.Count), 1)
	n := &network{prefix: prefix, bucket: rate.NewLimiter(rate.Every(interval), l.rate.Count)}
	l.networks[prefix] = l.recent.PushFront(n)
	return n
}

// evictNetworks removes networks that are idle and have a full bucket, as well
// as the least recently used ones in excess of MaxNetworks. l.mu must be held.
func (l *Limiter) evictNetworks(now time.Time) {
	for e := l.recent.Back(); e != nil; e = l.recent.Back() {
		n := e.Value.(*network)

		// Delay can overdraw a bucket, which then takes longer than Per to refill.
		isNeeded := now.Sub(n.lastSeen) < l.rate.Per || n.bucket.TokensAt(now) < float64(l.rate.Count)
		if len(l.networks) <= MaxNetworks && isNeeded {
			return
		}
		l.recent.Remove(e)
		delete(l.networks, n.prefix)
	}
}
