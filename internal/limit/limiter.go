// Package limit is a rate limiter: it limits how often clients may do something. It has a token bucket for each client
// network, and its memory is bounded for any number of networks. The caller decides which events are limited, and how to
// reply to a client. A Meter measures how often something happens.
package limit

import (
	"container/list"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/time/rate"
)

// NetworksMax is the number of networks that one Limiter remembers. Each needs about 450
// bytes.
const NetworksMax = 50_000

// Limiter enforces a rate for each network.
//
// To bound its memory, it forgets a network as soon as the bucket of the network is full again, because
// a new bucket is full too. Above NetworksMax it also forgets the network that was seen longest ago. That
// does not help an attacker with so many networks, because each network starts with a full bucket anyway.
type Limiter struct {
	rate Rate

	mu       sync.Mutex
	networks map[netip.Prefix]*list.Element
	recent   *list.List // of *network, the last seen first
}

type network struct {
	prefix   netip.Prefix
	bucket   *rate.Limiter
	lastSeen time.Time
}

// New returns a Limiter. With the zero Rate it allows everything.
func New(r Rate) *Limiter {
	return &Limiter{rate: r, networks: map[netip.Prefix]*list.Element{}, recent: list.New()}
}

// Allow takes a token from the network's bucket. It returns false if the bucket is empty.
func (l *Limiter) Allow(prefix netip.Prefix, now time.Time) bool {
	if l.rate.IsZero() {
		return true
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.useBucket(prefix, now).AllowN(now, 1)
}

// Delay takes a token from the network's bucket, and returns how long the client must wait
// for it. If that is longer than most, Delay takes no token and returns false.
func (l *Limiter) Delay(prefix netip.Prefix, now time.Time, most time.Duration) (wait time.Duration, ok bool) {
	if l.rate.IsZero() {
		return 0, true
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	r := l.useBucket(prefix, now).ReserveN(now, 1)
	if wait = r.DelayFrom(now); wait > most {
		r.CancelAt(now)
		return 0, false
	}
	return wait, true
}

// Backlog returns the time until the last delay ends that Delay has given to a network. It takes no token.
func (l *Limiter) Backlog(prefix netip.Prefix, now time.Time) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	e := l.networks[prefix]
	if e == nil {
		return 0
	}
	return e.Value.(*network).bucket.ReserveN(now, 0).DelayFrom(now)
}

// useBucket returns the bucket of a network, and notes that it was used. The caller holds mu.
func (l *Limiter) useBucket(prefix netip.Prefix, now time.Time) *rate.Limiter {
	n := l.findNetwork(prefix)
	n.lastSeen = now
	l.forgetNetworks(now)
	return n.bucket
}

// findNetwork returns the network, which is added if it is new. It becomes the last seen
// one. The caller holds mu.
func (l *Limiter) findNetwork(prefix netip.Prefix) *network {
	if e := l.networks[prefix]; e != nil {
		l.recent.MoveToFront(e)
		return e.Value.(*network)
	}
	interval := max(l.rate.Per/time.Duration(l.rate.Count), 1)
	n := &network{prefix: prefix, bucket: rate.NewLimiter(rate.Every(interval), l.rate.Count)}
	l.networks[prefix] = l.recent.PushFront(n)
	return n
}

// forgetNetworks bounds the memory. It removes networks that were idle for as long as an empty bucket needs
// to fill, and the oldest networks above NetworksMax. The caller holds mu.
func (l *Limiter) forgetNetworks(now time.Time) {
	for e := l.recent.Back(); e != nil; e = l.recent.Back() {
		n := e.Value.(*network)
		if len(l.networks) <= NetworksMax && now.Sub(n.lastSeen) < l.rate.Per {
			return
		}
		l.recent.Remove(e)
		delete(l.networks, n.prefix)
	}
}
