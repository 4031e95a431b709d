package replica

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"mailraft/internal/mail"
)

// counters count what a Replica has done since New, for Stats and for tests.
type counters struct {
	sent, received          atomic.Int64
	leftOut, waits, resends atomic.Int64
	redials                 atomic.Int64
	pulls, pullsFailed      atomic.Int64
}

// Stats shows operators how well content reaches the other members. It has counts since New,
// and the current state of the connections.
type Stats struct {
	SentBytes, ReceivedBytes int64 // frames with content, on all connections
	LeftOut                  int64 // peers that were left out of an upload
	Pulls                    int64 // attempts to fetch a missing content
	Peers                    []PeerStats
}

// PeerStats is the state of the connection to one peer.
type PeerStats struct {
	ID          mail.MemberID
	Connected   bool
	Away        time.Duration // since the last connection ended; 0 if there is one
	QueuedBytes int64
}

// Stats returns the current statistics.
func (r *Replica) Stats() Stats {
	c := &r.count
	s := Stats{
		SentBytes:     c.sent.Load(),
		ReceivedBytes: c.received.Load(),
		LeftOut:       c.leftOut.Load(),
		Pulls:         c.pulls.Load(),
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	for id, l := range r.links {
		p := PeerStats{ID: id, Away: l.away()}
		if sess := l.session(); sess != nil {
			p.Connected = true
			sess.mu.Lock()
			p.QueuedBytes = sess.bytes
			sess.mu.Unlock()
		}
		s.Peers = append(s.Peers, p)
	}

	slices.SortFunc(s.Peers, func(a, b PeerStats) int { return cmp.Compare(a.ID, b.ID) })
	return s
}
