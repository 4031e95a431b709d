package milter

import (
	"context"
	"errors"
	"sync"
	"time"
)

// slots limits the number of connections to a mail filter. Each SMTP session needs a slot for its
// connection, and to revoke a slot means to take it from its session. A session keeps its slot
// until it ends, so a client could block the filter for all others by opening many
// sessions. Therefore, when no slot is free, a new session takes the slot of the
// session that has been idle for longest. Between two messages a slot can be taken
// at any time, within a message only after idleMax.
type slots struct {
	max int

	mu      sync.Mutex
	taken   map[*slot]struct{}
	changed chan struct{} // closed when a slot may have become available; nil if no session waits
}

// slot is the right to have one connection. While it is locked, no other session
// can take it.
type slot struct {
	of        *slots
	conn      *conn
	locked    bool
	inMessage bool
	lastUsed  time.Time
}

// idleMax is how long a client may be idle within a message before another session
// can take its slot.
const idleMax = 10 * time.Second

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

// acquire returns a new, locked slot. It returns errBusy if none becomes available
// within the timeout.
func (ss *slots) acquire(ctx context.Context, timeout time.Duration) (*slot, error) {
	for end := time.Now().Add(timeout); ; {
		s, revoked, changed, retryIn := ss.tryAcquire()
		if revoked != nil {
			revoked.conn.quit()
		}

		left := time.Until(end)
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

// tryAcquire returns a new, locked slot, and the slot that was revoked for it, if
// any. If no slot is available, s is nil, and the caller should try again when
// changed is closed, or after retryIn.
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
	s = &slot{of: ss, locked: true}
	ss.taken[s] = struct{}{}
	return s, revoked, nil, 0
}

// longestIdle returns the slot that has been idle for longest, of those that can be
// revoked. If there is none, it returns nil and the time until one can be. The
// caller holds mu.
func (ss *slots) longestIdle() (longest *slot, retryIn time.Duration) {
	retryIn = idleMax
	for s := range ss.taken {
		if s.locked {
			continue
		}
		if left := time.Until(s.lastUsed.Add(idleMax)); s.inMessage && left > 0 {
			retryIn = min(retryIn, left)
			continue
		}
		if longest == nil || s.lastUsed.Before(longest.lastUsed) {
			longest = s
		}
	}
	return longest, retryIn
}

// lock keeps other sessions from taking the slot. It returns false if another
// session has already taken it.
func (s *slot) lock() bool {
	s.of.mu.Lock()
	defer s.of.mu.Unlock()
	_, s.locked = s.of.taken[s]
	return s.locked
}

// unlock allows other sessions to take the slot. If the session is within a message,
// they have to wait for idleMax.
func (s *slot) unlock(inMessage bool) {
	s.of.mu.Lock()
	defer s.of.mu.Unlock()
	s.locked = false
	s.inMessage = inMessage
	s.lastUsed = time.Now()
	if !inMessage {
		s.of.notify()
	}
}

// free gives the slot back.
func (s *slot) free() {
	s.of.mu.Lock()
	defer s.of.mu.Unlock()
	delete(s.of.taken, s)
	s.of.notify()
}

// notify wakes the sessions that wait for a slot. The caller holds mu.
func (ss *slots) notify() {
	if ss.changed != nil {
		close(ss.changed)
		ss.changed = nil
	}
}
