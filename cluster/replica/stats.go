package replica

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"mailraft/internal/mail"
)

// counters holds a Replica's cumulative counts, for Stats and for tests.
type counters struct {
	// sent and received count the bytes of content traffic on all connections.
	sent, received atomic.Int64
	// dropped counts peers dropped from an upload, waits counts frames that
	// couldn't be queued immediately, and resends counts the times that an
	// upload's entire content was sent to a peer from the local disk.
	dropped, waits, resends atomic.Int64
	// redials counts upload connections that failed or couldn't be opened.
	redials            atomic.Int64
	pulls, pullsFailed atomic.Int64
}

// Stats is a snapshot of a Replica's counters and connections, for monitoring.
// Counts are cumulative since New.
type Stats struct {
	SentBytes, ReceivedBytes int64 // content traffic on all connections
	Dropped                  int64 // number of times a peer was dropped from an upload
	Pulls                    int64 // attempts to fetch missing content
	Peers                    []PeerStats
}

// PeerStats describes the upload connection to one peer.
type PeerStats struct {
	ID        mail.MemberID
	Connected bool
	Downtime  time.Duration // time since the last connection ended; 0 while connected
	// QueuedBytes is the memory used by frames waiting to be sent to the peer.
	QueuedBytes int64
}

// Stats returns the current statistics, with peers sorted by ID.
func (r *Replica) Stats() Stats {
	c := &r.count
	s := Stats{
		SentBytes:     c.sent.Load(),
		ReceivedBytes: c.received.Load(),
		Dropped:       c.dropped.Load(),
		Pulls:         c.pulls.Load(),
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	for id, l := range r.links {
		p := PeerStats{ID: id, Downtime: l.downtime()}
		if sess := l.currentSession(); sess != nil {
			p.Connected = true
			sess.mu.Lock()
			p.QueuedBytes = sess.queuedBytes
			sess.mu.Unlock()
		}
		s.Peers = append(s.Peers, p)
	}

	slices.SortFunc(s.Peers, func(a, b PeerStats) int { return cmp.Compare(a.ID, b.ID) })
	return s
}
