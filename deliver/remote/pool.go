package remote

import (
	"cmp"
	"slices"
	"time"
)

// This file keeps connections open between messages, so that the next message to the same
// server (the target) needs no new greeting, TLS handshake and login. A timer ends a session
// that stays idle. Only the caller that succeeds in stopping this timer may use the session.

const messagesMax = 100 // on one connection, unless configured

// takeIdle returns the idle session that was used last, or nil if there is none.
func (t *Transport) takeIdle(to target) *session {
	t.mu.Lock()
	defer t.mu.Unlock()
	for list := t.idle[to]; len(list) > 0; list = t.idle[to] {
		s := list[len(list)-1]
		t.setIdle(to, slices.Delete(list, len(list)-1, len(list)))
		if s.idleTimer.Stop() {
			return s
		}
	}
	return nil
}

// setIdle stores the idle sessions of a target. It deletes empty lists, because MX records
// lead to any number of targets. The caller holds mu.
func (t *Transport) setIdle(to target, list []*session) {
	if len(list) == 0 {
		delete(t.idle, to)
		return
	}
	t.idle[to] = list
}

// isUsedUp reports whether a session has had as many messages as allowed.
func (t *Transport) isUsedUp(s *session) bool {
	return s.transactions >= cmp.Or(s.target.hop.MessagesMax, t.MessagesMax, messagesMax)
}

// keepSession keeps a session for the next message, or ends it if it has had enough of them.
func (t *Transport) keepSession(s *session) {
	t.mu.Lock()
	keep := !t.closed && !t.isUsedUp(s)
	if keep {
		if t.idle == nil {
			t.idle = make(map[target][]*session)
		}
		t.idle[s.target] = append(t.idle[s.target], s)
		s.stopListening = s.conn.listen()
		s.idleTimer = time.AfterFunc(idleTimeout, func() { t.endIdle(s) })
	}
	t.mu.Unlock()
	if !keep {
		s.quit()
	}
}

// endIdle ends a session that was idle for too long.
func (t *Transport) endIdle(s *session) {
	t.mu.Lock()
	t.setIdle(s.target, slices.DeleteFunc(t.idle[s.target], func(x *session) bool { return x == s }))
	t.mu.Unlock()
	if s.wake() {
		s.quit()
	}
}

// Close ends the idle sessions. A running delivery ends its session itself.
func (t *Transport) Close() {
	t.mu.Lock()
	idle := t.idle
	t.idle, t.closed = nil, true
	t.mu.Unlock()
	for _, list := range idle {
		for _, s := range list {
			if s.idleTimer.Stop() && s.wake() {
				s.quit()
			}
		}
	}
}
