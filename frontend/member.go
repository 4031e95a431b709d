package frontend

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"mailraft/cluster/port"
	"mailraft/frontend/protocol"
)

const (
	dialTimeout = 5 * time.Second
	idleMax     = 256             // idle streams kept open for each member
	idleTimeout = 2 * time.Minute // after which an idle stream is closed
)

// member is the front end's record of one server of the cluster (the boundary). It has the
// server's last answer to a poll, from which the front end decides whether to send mail there.
// It also has a pool of streams, which are SMTP connections to the server. They are reused, so
// that a transaction does not wait for a TLS handshake.
type member struct {
	boundary *boundary
	addr     string // of its cluster port

	mu           sync.Mutex
	state        protocol.State       // last answer to a poll
	lastAnswer   time.Time            // zero if there was none
	err          error                // of the last poll; nil if it was answered
	foreignLoad  int                  // open transactions of other clients, at the last answer
	busy         map[*stream]struct{} // streams with a transaction
	idle         []*stream            // the most recently used one is the last
	transactions int64                // handed over since the start
	removed      bool                 // it has left the boundary
}

func newMember(b *boundary, addr string) *member {
	return &member{boundary: b, addr: addr, busy: map[*stream]struct{}{}}
}

// name returns the name of the member, or its address if the name is not known yet.
func (m *member) name() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.state.Member != "" {
		return m.state.Member
	}
	return m.addr
}

func (m *member) site() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.state.Site
}

// checkReady returns nil if the member accepts transactions, and otherwise the reason.
func (m *member) checkReady(now time.Time) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case m.removed:
		return errors.New("removed from the boundary")
	case m.lastAnswer.IsZero() && m.err == nil:
		return errors.New("not polled yet")
	case m.lastAnswer.IsZero() || m.isSilent(now):
		return fmt.Errorf("no answer: %w", m.err)
	case m.state.Refusal != nil:
		return m.state.Refusal
	}
	return nil
}

// isSilent reports whether the member has left polls unanswered for too long. The
// caller holds mu.
func (m *member) isSilent(now time.Time) bool {
	return m.err != nil && now.Sub(m.lastAnswer) > silenceMax
}

// load returns the number of open transactions at the member, as far as it is known.
func (m *member) load() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.foreignLoad + len(m.busy)
}

// isFull reports whether the member rejects new messages because of back pressure.
func (m *member) isFull() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.state.Full
}

// update stores the result of a poll. If the member has not answered for too long, it
// aborts the open transactions, so that clients do not wait for minutes for a hung process.
func (m *member) update(s protocol.State, err error, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err != nil {
		m.err = err
		if m.isSilent(now) {
			m.abortStreams()
		}
		return
	}
	m.state = s
	m.lastAnswer = now
	m.err = nil
	m.foreignLoad = max(s.Open-len(m.busy), 0)
	if s.Refusal != nil {
		m.closeIdle(anyAge)
	}
}

// remove notes that the member has left the boundary. Open transactions continue.
func (m *member) remove() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.removed = true
	m.closeIdle(anyAge)
}

// abortStreams aborts all transactions at the member. The caller holds mu.
func (m *member) abortStreams() {
	for s := range m.busy {
		s.abort()
	}
	m.closeIdle(anyAge)
}

// anyAge makes closeIdle close all idle streams.
const anyAge = 0

// closeIdle closes streams that have been idle for longer than age. The caller holds mu.
func (m *member) closeIdle(age time.Duration) {
	n := 0
	for n < len(m.idle) && (age == anyAge || time.Since(m.idle[n].lastUsed) > age) {
		go m.idle[n].nc.Close() // closing a TLS connection sends an alert, which can block
		n++
	}
	m.idle = m.idle[n:]
}

// acquireStream returns a stream for a new transaction. It reuses an idle one, unless
// the caller wants a new connection.
func (m *member) acquireStream(ctx context.Context, newConnection bool) (*stream, error) {
	m.mu.Lock()
	if n := len(m.idle); n > 0 && !newConnection {
		s := m.idle[n-1]
		m.idle = m.idle[:n-1]
		m.markBusy(s)
		m.mu.Unlock()
		return s, nil
	}
	m.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	nc, err := m.boundary.dial(ctx, m.addr, port.SMTP)
	if err != nil {
		return nil, err
	}
	s := &stream{member: m, nc: nc, r: bufio.NewReaderSize(nc, 2<<10), unused: true}
	if err := s.greet(m.boundary.hostname); err != nil {
		nc.Close()
		return nil, fmt.Errorf("greet %s: %w", m.addr, err)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.markBusy(s)
	return s, nil
}

// markBusy counts a new transaction. The caller holds mu.
func (m *member) markBusy(s *stream) {
	m.busy[s] = struct{}{}
	m.transactions++
}

// releaseStream gives back a stream after its transaction. It is kept for the next
// transaction if it is reusable and the member works.
func (m *member) releaseStream(s *stream, reusable bool) {
	m.mu.Lock()
	delete(m.busy, s)
	works := !m.removed && m.err == nil
	keep := reusable && works && len(m.idle) < idleMax
	s.unused = false
	s.lastUsed = time.Now()
	if keep {
		m.idle = append(m.idle, s)
	}
	m.mu.Unlock()
	if !keep {
		s.abort() // so that Close does not wait until the member reads the TLS alert
		s.nc.Close()
	}
}
