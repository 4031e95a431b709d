package milter

import (
	"context"
	"errors"
	"sync"
	"time"
)

// slots limits the number of connections to a filter. An SMTP session needs a
// slot to connect, and normally keeps it until the session ends.
//
// That alone would let one client starve the others by opening many sessions.
// When no slot is free, a new session therefore revokes the one that has been
// idle longest: it closes that slot's connection and takes its place. A slot
// can be revoked at any time between messages, but only after maxIdle during a
// message. The owner pins the slot while using the connection, which rules out
// revocation altogether.
type slots struct {
	max int

	mu      sync.Mutex
	taken   map[*slot]struct{}
	changed chan struct{} // closed when a slot may be available; nil if there are no waiters
}

// slot permits one connection to a filter. pool.mu guards pinned, inMessage and
// lastUsed. The owner sets conn before it first unpins the slot, so a slot that
// can be revoked always has a connection.
type slot struct {
	pool      *slots
	conn      *conn
	pinned    bool
	inMessage bool
	lastUsed  time.Time
}

// maxIdle is how long a client can be idle during a message before its slot can
// be revoked.
const maxIdle = 10 * time.Second

var (
	errBusy    = errors.New("all milter connections are in use")
	errRevoked = errors.New("connection was reassigned to another session")
)

func newSlots(n int) *slots {
	return &slots{max: n, taken: map[*slot]struct{}{}}
}

func (ss *slots) used() int {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	return len(ss.taken)
}

// acquire returns a new, pinned slot. If it has to revoke another slot, it
// closes that slot's connection. It returns errBusy on timeout, or ctx.Err() if
// ctx is done first.
func (ss *slots) acquire(ctx context.Context, timeout time.Duration) (*slot, error) {
	for deadline := time.Now().Add(timeout); ; {
		s, revoked, changed, retryIn := ss.tryAcquire()
		if revoked != nil {
			revoked.conn.quit()
		}

		left := time.Until(deadline)
		switch {
		case s != nil:
			return s, nil
		case left <= 0:
			return nil, errBusy
		}

		select {
		case <-changed:
		case <-time.After(min(retryIn, left)):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// tryAcquire is the non-blocking step of acquire. It returns a new, pinned slot
// and the slot it revoked to make space, if any. If s is nil, the caller should
// retry once changed is closed or retryIn has elapsed.
func (ss *slots) tryAcquire() (s, revoked *slot, changed <-chan struct{}, retryIn time.Duration) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if len(ss.taken) >= ss.max {
		if revoked, retryIn = ss.longestIdle(); revoked == nil {
			if ss.changed == nil {
				ss.changed = make(chan struct{})
			}
			return nil, nil, ss.changed, retryIn
		}
		delete(ss.taken, revoked)
	}
	s = &slot{pool: ss, pinned: true}
	ss.taken[s] = struct{}{}
	return s, revoked, nil, 0
}

// longestIdle returns the least recently used slot that can be revoked. If
// there isn't one, it returns nil and how long to wait before checking again.
// ss.mu must be held.
func (ss *slots) longestIdle() (longest *slot, retryIn time.Duration) {
	retryIn = maxIdle
	for s := range ss.taken {
		if s.pinned {
			continue
		}
		if left := time.Until(s.lastUsed.Add(maxIdle)); s.inMessage && left > 0 {
			retryIn = min(retryIn, left)
			continue
		}
		if longest == nil || s.lastUsed.Before(longest.lastUsed) {
			longest = s
		}
	}
	return longest, retryIn
}

// pin protects the slot from being revoked, and reports whether the caller
// still owns it. A slot that's missing from pool.taken has already been revoked
// or freed. Pins don't nest, so one unpin undoes any number of them.
func (s *slot) pin() bool {
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	_, s.pinned = s.pool.taken[s]
	return s.pinned
}

// unpin marks the slot as idle. It can be revoked immediately or, if its owner
// is in the middle of a message, after maxIdle.
func (s *slot) unpin(inMessage bool) {
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	s.pinned = false
	s.inMessage = inMessage
	s.lastUsed = time.Now()
	if !inMessage {
		s.pool.notify()
	}
}

func (s *slot) free() {
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	delete(s.pool.taken, s)
	s.pool.notify()
}

// notify wakes all sessions waiting in acquire. ss.mu must be held.
func (ss *slots) notify() {
	if ss.changed != nil {
		close(ss.changed)
		ss.changed = nil
	}
}
