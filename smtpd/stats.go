package smtpd

import (
	"maps"
	"sync"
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

// stats are the live counters of a server.
type stats struct {
	accepting limit.Meter // accepted messages

	mu     sync.Mutex
	Counts // without Open and PerSecond
}

func newCounts() Counts {
	c := Counts{Rejects: map[Reject]int64{}, Auth: map[string]int64{}, Limited: map[string]int64{}}
	c.Commit.Buckets = map[float64]uint64{}
	for _, bound := range commitBounds {
		c.Commit.Buckets[bound] = 0
	}
	return c
}

// increment adds one to a field of s.Counts.
func (s *stats) increment(counter *int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	*counter++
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
	s.Auth[result]++
}

// commitBounds are the upper bounds of the buckets of Counts.Commit, in seconds.
var commitBounds = []float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30}

func (s *stats) countCommit(took time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.Commit.Total++
	s.Commit.Sum += took.Seconds()
	for _, bound := range commitBounds {
		if took.Seconds() <= bound {
			s.Commit.Buckets[bound]++
		}
	}
}

// countReceived counts an accepted message.
func (s *stats) countReceived(size int64) {
	s.accepting.Add(1)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.Received++
	s.Bytes += size
}

func (s *stats) countRejection(stage string, code int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.Rejects[Reject{Stage: stage, Code: code}]++
}

func (s *stats) countLimit(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.Limited[name]++
}

// Shortage describes the period in which new clients have found all sessions in use. It is
// zero if there is no such shortage at present.
func (s *Server) Shortage() limit.Shortage { return s.places.Shortage() }

// Counts returns a snapshot of the counters.
func (s *Server) Counts() Counts {
	s.stats.mu.Lock()
	defer s.stats.mu.Unlock()
	c := s.stats.Counts
	c.Open, c.PerSecond = s.places.Len(), s.stats.accepting.PerSecond()
	c.Rejects, c.Auth, c.Limited = maps.Clone(c.Rejects), maps.Clone(c.Auth), maps.Clone(c.Limited)
	c.Commit.Buckets = maps.Clone(c.Commit.Buckets)
	return c
}
