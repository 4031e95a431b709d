package remote

import (
	"cmp"
	"slices"
	"sync"
	"time"
)

// This file pools idle sessions by target, so that the next message can skip
// the greeting, TLS handshake and login. Each idle session has a timer that
// closes it. To avoid racing with that timer, a caller may only use a session
// if it succeeds in stopping the timer.
//
// An idle session's connection is read in the background, in case the server
// hangs up or sends something. The session's wakeOrClose method stops that
// read, so it must be called before any use, even QUIT. If the server wasn't
// silent, wakeOrClose closes the connection and returns false.

const defaultMaxMessages = 100 // per connection

// takeIdle removes and returns the most recently used idle session for a
// target, or nil if there is none. The caller must call the session's
// wakeOrClose method before using it.
func (t *Transport) takeIdle(to target) *session {
	key := to.key()
	t.mu.Lock()
	defer t.mu.Unlock()
	for list := t.idle[key]; len(list) > 0; list = t.idle[key] {
		s := list[len(list)-1]
		t.setIdle(key, slices.Delete(list, len(list)-1, len(list)))
		if s.idleTimer.Stop() {
			return s
		}
	}
	return nil
}

// setIdle replaces a target's idle list. Empty lists are deleted, since MX
// records can produce any number of targets. t.mu must be held.
func (t *Transport) setIdle(key poolKey, list []*session) {
	if len(list) == 0 {
		delete(t.idle, key)
		return
	}
	t.idle[key] = list
}

// atMessageLimit reports whether s has reached its limit on messages per connection.
func (t *Transport) atMessageLimit(s *session) bool {
	return s.transactions >= cmp.Or(s.target.settings.MaxMessages, t.MaxMessages, defaultMaxMessages)
}

// putIdle returns s to the pool, or quits it if it has reached its message
// limit or t is closed.
func (t *Transport) putIdle(s *session) {
	key := s.target.key()
	t.mu.Lock()
	keep := !t.closed && !t.atMessageLimit(s)
	if keep {
		if t.idle == nil {
			t.idle = make(map[poolKey][]*session)
		}
		t.idle[key] = append(t.idle[key], s)
		s.stopWatching = s.conn.watchForInput()
		s.idleTimer = time.AfterFunc(idleTimeout, func() { t.expireIdle(s) })
	}
	t.mu.Unlock()
	if !keep {
		s.quit()
	}
}

// expireIdle closes s when its idle timer fires.
func (t *Transport) expireIdle(s *session) {
	key := s.target.key()
	t.mu.Lock()
	t.setIdle(key, slices.DeleteFunc(t.idle[key], func(x *session) bool { return x == s }))
	t.mu.Unlock()
	if s.wakeOrClose() {
		s.quit()
	}
}

// closeIdle closes all but keep of the idle sessions with the MX host at addr,
// and returns how many it closed. Sessions are pooled by domain, but they all
// count toward the host's connection limit.
func (t *Transport) closeIdle(addr string, keep int) (closed int) {
	var targets []target // one for each session
	t.mu.Lock()
	for key, list := range t.idle {
		if key.addr == addr && key.hop.IsMX() {
			targets = append(targets, slices.Repeat([]target{list[0].target}, len(list))...)
		}
	}
	t.mu.Unlock()

	var surplus []*session
	for _, to := range targets[min(max(keep, 0), len(targets)):] {
		if s := t.takeIdle(to); s != nil && s.wakeOrClose() {
			surplus = append(surplus, s)
		}
	}
	quitAll(surplus)
	return len(surplus)
}

// quitAll quits sessions concurrently, since each may take quitTimeout.
func quitAll(sessions []*session) {
	var wg sync.WaitGroup
	for _, s := range sessions {
		wg.Go(func() { s.quit() })
	}
	wg.Wait()
}

// Close closes all idle sessions. Deliveries in progress aren't interrupted,
// and will close their own sessions when they finish.
func (t *Transport) Close() {
	t.mu.Lock()
	idle := t.idle
	t.idle, t.closed = nil, true
	t.mu.Unlock()

	var sessions []*session
	for _, list := range idle {
		for _, s := range list {
			if s.idleTimer.Stop() && s.wakeOrClose() {
				sessions = append(sessions, s)
			}
		}
	}
	quitAll(sessions)
}
