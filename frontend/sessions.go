package frontend

import (
	"net"
	"net/netip"
	"sync"
	"time"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// Sessions counts the open sessions, so that one client cannot use up those of the front end. The members have the
// finer limits, and close idle sessions when they need room. The zero value is ready for use.
type Sessions struct {
	mu        sync.Mutex
	all       int
	byNetwork map[netip.Prefix]int
}

// sharesOfSessions is the number of clients that it takes to use all sessions.
const sharesOfSessions = 10

// networkOf returns what counts as one client: an IPv4 address, or the /48 that one customer can have in IPv6.
func networkOf(client net.Conn) netip.Prefix {
	addr := plainAddress(client.RemoteAddr()).Addr()
	return netip.PrefixFrom(addr, min(addr.BitLen(), 48)).Masked()
}

// enter counts a new session, or returns the reply that refuses it.
func (s *Sessions) enter(network netip.Prefix, most int) *mail.Reply {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.byNetwork[network] >= most/sharesOfSessions:
		return reply.BusyClient.Reply()
	case s.all >= most:
		return reply.Busy.Reply()
	case s.byNetwork == nil:
		s.byNetwork = map[netip.Prefix]int{}
	}
	s.all++
	s.byNetwork[network]++
	return nil
}

func (s *Sessions) leave(network netip.Prefix) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.all--
	s.byNetwork[network]--
	if s.byNetwork[network] == 0 {
		delete(s.byNetwork, network)
	}
}

func (s *Sessions) count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.all
}

// Wait returns when all sessions have ended, or after the given time.
func (s *Sessions) Wait(most time.Duration) {
	for end := time.Now().Add(most); s.count() > 0 && time.Now().Before(end); {
		time.Sleep(10 * time.Millisecond)
	}
}
