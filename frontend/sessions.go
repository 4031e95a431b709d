package frontend

import (
	"net"
	"net/netip"
	"sync"
	"time"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// Sessions counts open sessions and limits them, both in total and per client,
// so that one client can't exhaust the frontend. The members enforce
// finer-grained limits, and close idle sessions when they run out of slots.
//
// The zero value is ready to use. Sessions is safe for concurrent use.
type Sessions struct {
	mu        sync.Mutex
	total     int
	byNetwork map[netip.Prefix]int
}

// sessionShares sets the per-client limit. Each client may use 1/sessionShares
// of the total, such as 1,000 sessions out of 10,000.
const sessionShares = 10

// clientNetwork returns the prefix that counts as a single client. That's one
// address for IPv4, and a /48 for IPv6, since one customer may have a prefix
// that large.
func clientNetwork(client net.Conn) netip.Prefix {
	addr := normalizeAddr(client.RemoteAddr()).Addr()
	return netip.PrefixFrom(addr, min(addr.BitLen(), 48)).Masked()
}

// acquire counts a new session from network and returns nil. If a limit has
// been reached, it returns the SMTP reply to reject the client with instead.
// Each successful call must be matched by a call to release.
func (s *Sessions) acquire(network netip.Prefix, maxSessions int) *mail.Reply {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.byNetwork[network] >= maxSessions/sessionShares:
		return reply.BusyClient.Reply()
	case s.total >= maxSessions:
		return reply.Busy.Reply()
	case s.byNetwork == nil:
		s.byNetwork = map[netip.Prefix]int{}
	}
	s.total++
	s.byNetwork[network]++
	return nil
}

func (s *Sessions) release(network netip.Prefix) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.total--
	s.byNetwork[network]--
	if s.byNetwork[network] == 0 {
		delete(s.byNetwork, network)
	}
}

func (s *Sessions) count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.total
}

// Wait blocks until all sessions have closed or timeout has elapsed.
func (s *Sessions) Wait(timeout time.Duration) {
	for deadline := time.Now().Add(timeout); s.count() > 0 && time.Now().Before(deadline); {
		time.Sleep(10 * time.Millisecond)
	}
}
