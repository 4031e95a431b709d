package smtpd

import (
	"maps"
	"sync"
	"time"

	"mailraft/internal/limit"
)

// This file collects the server's statistics for metrics and status reports.
// Sessions update the live counters in stats, and Server.Counts returns a
// snapshot.

// Rejection classifies a 4xx or 5xx reply. Stage is the lowercase SMTP command,
// or "connect" for the greeting, "idle" between commands, "message" after a
// message's content, or "other" for an unknown command.
type Rejection struct {
	Stage string
	Code  int
}

// Counts is a snapshot of a server's statistics. Apart from Open and PerSecond,
// the values are totals since the server started.
type Counts struct {
	Open        int     // currently open connections
	Connections int64   // accepted connections
	Sessions    int64   // connections that sent EHLO or HELO
	Received    int64   // accepted messages
	PerSecond   float64 // current rate of accepted messages
	Discarded   int64   // messages that got a 250 reply but were discarded by a milter
	Bytes       int64   // total size of accepted messages
	Rejections  map[Rejection]int64
	Auth        map[string]int64 // logins by result: "ok", "denied", "unavailable" (couldn't be checked) or "limited" (throttled)
	ProxyErrors int64            // connections with a missing or invalid PROXY header
	TLSErrors   int64            // failed TLS handshakes
	Limited     map[string]int64 // rejections and delays caused by a limit, keyed by setting, such as "recipients-max"
	Commit      Histogram        // time taken to commit each message

	ReceivedBy map[string]int64 // accepted messages, by declared application
	RejectedBy map[string]int64 // 4xx and 5xx replies, by declared application
}

// Histogram is a Prometheus-style histogram of durations.
type Histogram struct {
	Buckets map[float64]uint64 // cumulative counts, keyed by inclusive upper bound in seconds
	Sum     float64            // in seconds
	Total   uint64
}

// stats holds a server's live counters.
type stats struct {
	acceptRate limit.Meter // rate of accepted messages

	mu     sync.Mutex
	Counts // guarded by mu; Open and PerSecond are unused
}

func newCounts() Counts {
	c := Counts{Rejections: map[Rejection]int64{}, Auth: map[string]int64{}, Limited: map[string]int64{}}
	c.ReceivedBy, c.RejectedBy = map[string]int64{}, map[string]int64{}
	c.Commit.Buckets = map[float64]uint64{}
	for _, bound := range commitBounds {
		c.Commit.Buckets[bound] = 0
	}
	return c
}

// increment adds one to counter, which must be a field of s.Counts.
func (s *stats) increment(counter *int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	*counter++
}

// Keys for Counts.Auth, which also appear in metrics.
const (
	authOK          = "ok"
	authDenied      = "denied"
	authUnavailable = "unavailable" // the password couldn't be checked
	authLimited     = "limited"     // blocked after too many failures
)

func (s *stats) countAuth(result string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.Auth[result]++
}

// commitBounds are the bucket upper bounds for Counts.Commit, in seconds.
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

// countReceived records an accepted message of size bytes. application is empty
// unless it's declared.
func (s *stats) countReceived(size int64, application string) {
	s.acceptRate.Add(1)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.Received++
	s.Bytes += size
	if application != "" {
		s.ReceivedBy[application]++
	}
}

func (s *stats) countRejection(stage string, code int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.Rejections[Rejection{Stage: stage, Code: code}]++
}

func (s *stats) countRejectedApplication(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.RejectedBy[name]++
}

func (s *stats) countLimit(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.Limited[name]++
}

// Shortage reports whether new clients have recently found no free connection
// slot (see Limits.MaxSessions): since when, and how many connections were
// evicted or turned away as a result. It returns the zero value if there's no
// current shortage.
func (s *Server) Shortage() limit.Shortage { return s.slots.Shortage() }

// Counts returns a snapshot of the server's statistics.
func (s *Server) Counts() Counts {
	s.stats.mu.Lock()
	defer s.stats.mu.Unlock()
	c := s.stats.Counts
	c.Open, c.PerSecond = s.slots.Len(), s.stats.acceptRate.PerSecond()
	c.Rejections, c.Auth, c.Limited = maps.Clone(c.Rejections), maps.Clone(c.Auth), maps.Clone(c.Limited)
	c.ReceivedBy, c.RejectedBy = maps.Clone(c.ReceivedBy), maps.Clone(c.RejectedBy)
	c.Commit.Buckets = maps.Clone(c.Commit.Buckets)
	return c
}
