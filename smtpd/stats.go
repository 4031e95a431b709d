package smtpd

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/internal/limit"
)

// This file counts what the SMTP server does, for the metrics and the status that
// administrators see. Sessions update stats, and Server.Counts returns a copy.

// Reject is a kind of negative reply. Stage is the command in lower case, or one of
// connect, idle, message and other.
type Reject struct {
	Stage string
	Code  int
}

// Counts are the counters of a server since its start, and the present number of
// connections.
type Counts struct {
	Open        int     // open connections
	Connections int64   // accepted connections
	Sessions    int64   // connections with an EHLO or HELO command
	Received    int64   // accepted messages
	PerSecond   float64 // accepted messages per second, at present
	Discarded   int64   // messages that got the reply 250, but were discarded because of a milter
	Bytes       int64   // size of all accepted messages
	Rejects     map[Reject]int64
	Auth        map[string]int64 // authentications by result: ok, denied, away (password not checked), limited
	ProxyErrors int64            // connections without a valid PROXY header
	TLSErrors   int64            // failed TLS handshakes
	Limited     map[string]int64 // negative replies because of a limit, by the name of the limit
	Commit      Histogram        // time from the end of a message to its commit
}

// Histogram counts durations in the form that Prometheus uses.
type Histogram struct {
	Buckets map[float64]uint64 // number of durations up to each bound, which is in seconds
	Sum     float64            // seconds
	Total   uint64
}

// stats are the live counters behind Counts. mu protects the maps.
type stats struct {
	connections, sessions, received, discarded, bytes, proxyErrors, tlsErrors atomic.Int64

	accepting limit.Meter // accepted messages

	commit histogram

	mu      sync.Mutex
	rejects map[Reject]int64
	auths   map[string]int64
	limited map[string]int64
}

// Results of an authentication, as used in the metrics.
const (
	authOk      = "ok"
	authDenied  = "denied"
	authAway    = "away"    // the password could not be checked
	authLimited = "limited" // there were too many failures before
)

func (s *stats) countAuth(result string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.auths[result]++
}

// commitBounds are the upper bounds of the buckets of Counts.Commit, in seconds.
var commitBounds = [...]float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30}

// histogram is the form of Histogram that sessions can update without a lock.
type histogram struct {
	counts [len(commitBounds) + 1]atomic.Uint64 // not cumulative; the last one is for durations above all bounds
	nanos  atomic.Int64
}

func (h *histogram) observe(d time.Duration) {
	i, _ := slices.BinarySearch(commitBounds[:], d.Seconds())
	h.counts[i].Add(1)
	h.nanos.Add(int64(d))
}

func (h *histogram) snapshot() Histogram {
	out := Histogram{Buckets: map[float64]uint64{}, Sum: time.Duration(h.nanos.Load()).Seconds()}
	for i, bound := range commitBounds {
		out.Total += h.counts[i].Load()
		out.Buckets[bound] = out.Total
	}
	out.Total += h.counts[len(commitBounds)].Load()
	return out
}

// countReceived counts an accepted message.
func (s *stats) countReceived(size int64) {
	s.received.Add(1)
	s.bytes.Add(size)
	s.accepting.Add(1)
}

func (s *stats) countRejection(stage string, code int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.rejects[Reject{Stage: stage, Code: code}]++
}

func (s *stats) countLimit(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.limited[name]++
}

// Shortage describes the period in which new clients have found all sessions in use. It is
// zero if there is no such shortage at present.
func (s *Server) Shortage() limit.Shortage { return s.places.Shortage() }

// Counts returns a snapshot of the counters.
func (s *Server) Counts() Counts {
	s.stats.mu.Lock()
	defer s.stats.mu.Unlock()
	return Counts{
		Open:        s.places.Len(),
		Connections: s.stats.connections.Load(),
		Sessions:    s.stats.sessions.Load(),
		Received:    s.stats.received.Load(),
		PerSecond:   s.stats.accepting.PerSecond(),
		Discarded:   s.stats.discarded.Load(),
		Bytes:       s.stats.bytes.Load(),
		Rejects:     maps.Clone(s.stats.rejects),
		Auth:        maps.Clone(s.stats.auths),
		ProxyErrors: s.stats.proxyErrors.Load(),
		TLSErrors:   s.stats.tlsErrors.Load(),
		Limited:     maps.Clone(s.stats.limited),
		Commit:      s.stats.commit.snapshot(),
	}
}
