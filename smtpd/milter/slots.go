package milter

import (
	"context"
	"errors"
	"sync"
	"time"

	"mailraft/internal/await"
)

// slots limits the number of connections to a filter. An SMTP session needs a
// slot to connect, and normally keeps it until the session ends.
//
// That alone would let slow clients starve the others. When no slot is free, a
// session therefore revokes the one that has been idle longest: it closes that
// slot's connection and takes its place. The owner reconnects when it next needs
// the filter, and pins the slot to protect it while the filter is working.
type slots struct {
	max     int
	turn    chan struct{} // held by the first session in acquire; the others queue for it
	changed chan struct{} // tells that session that a slot may be available

	mu    sync.Mutex
	taken map[*slot]struct{}
}

// slot permits one connection to a filter. The owner sets conn before it first
// unpins the slot, so a slot that can be revoked always has a connection.
type slot struct {
	pool *slots
	conn *conn

	// Guarded by pool.mu.
	pinned    bool
	inMessage bool
	lastUsed  time.Time
	idle      time.Duration // total time spent unpinned, up to lastUsed
}

// maxIdle is how long a slot must have been idle before it can be revoked during
// a message, so that busy sessions don't reconnect for every command. It's a
// total, because a client could reset a timer by sending a little at a time.
const maxIdle = 500 * time.Millisecond

var errBusy = errors.New("all milter connections are in use")

func newSlots(n int) *slots {
	return &slots{max: n, turn: make(chan struct{}, 1), changed: make(chan struct{}, 1), taken: map[*slot]struct{}{}}
}

func (ss *slots) used() int {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	return len(ss.taken)
}

// acquire returns a new, pinned slot, serving callers in order of arrival. If it
// has to revoke another slot, it closes that slot's connection. It returns
// errBusy on timeout, or ctx's error if ctx is done first.
func (ss *slots) acquire(ctx context.Context, timeout time.Duration) (*slot, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, errBusy)
	defer cancel()
	select {
	case ss.turn <- struct{}{}:
		defer func() { <-ss.turn }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}

	for {
		s, revoked, retryIn := ss.tryAcquire()
		if revoked != nil {
			revoked.conn.quit()
		}
		if s != nil {
			return s, nil
		}

		select {
		case <-ss.changed:
		case <-time.After(retryIn):
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// tryAcquire is the non-blocking step of acquire. It returns a new, pinned slot
// and the slot it revoked to make space, if any. If s is nil, the caller should
// retry once ss.changed is signaled or retryIn has elapsed.
func (ss *slots) tryAcquire() (s, revoked *slot, retryIn time.Duration) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if len(ss.taken) >= ss.max {
		if revoked, retryIn = ss.longestIdle(); revoked == nil {
			return nil, nil, retryIn
		}
		delete(ss.taken, revoked)
	}
	s = &slot{pool: ss, pinned: true}
	ss.taken[s] = struct{}{}
	return s, revoked, 0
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
		if left := maxIdle - s.idle - time.Since(s.lastUsed); s.inMessage && left > 0 {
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
	if !s.pinned {
		s.idle += time.Since(s.lastUsed)
	}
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
	await.Signal(s.pool.changed)
}

func (s *slot) free() {
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	delete(s.pool.taken, s)
	await.Signal(s.pool.changed)
}
