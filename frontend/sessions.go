package frontend

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/internal/limit"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// Sessions counts open sessions and limits them, both in total and per client,
// so that one client can't exhaust the frontend. When it's full, the client
// with the most sessions has to give one up. We can't leave that to the
// members, because together they may have room for more sessions than we do,
// and a client that stops reading keeps its session here after the member has
// finished. It also enforces connectionRate.
//
// The zero value is ready to use. Sessions is safe for concurrent use.
type Sessions struct {
	mu        sync.Mutex
	total     int
	byNetwork map[netip.Prefix]map[*session]bool
	limiter   *limit.Limiter // enforces connectionRate
}

// session is one client connection.
type session struct {
	client     *net.TCPConn
	network    netip.Prefix
	lastActive atomic.Int64    // when data last arrived from either side, in Unix nanoseconds
	ctx        context.Context // canceled by close
	cancel     context.CancelFunc
}

func newSession(client *net.TCPConn) *session {
	sess := &session{client: client, network: clientNetwork(client)}
	sess.ctx, sess.cancel = context.WithCancel(context.Background())
	sess.recordActivity()
	return sess
}

// close ends the session, and may be called from any goroutine. It sends no
// reply, because the stream may be encrypted or in the middle of another reply.
func (sess *session) close() {
	sess.cancel()
	sess.client.Close()
}

func (sess *session) recordActivity() { sess.lastActive.Store(time.Now().UnixNano()) }

// sessionShares sets the per-client limit. Each client may use 1/sessionShares
// of the total, such as 1,000 sessions out of 10,000.
const sessionShares = 10

// connectionRate limits each client's new sessions, so that one client can't
// use up our local ports. By default, Linux has about 28,000 for each member,
// and keeps a closed connection's port for a minute (TIME_WAIT). The members'
// own limit doesn't help, because it applies after we've connected.
//
// No client is exempt, so the rate has to leave room for a bulk relay. With the
// initial burst, a client can hold about 12,000 ports.
var connectionRate = limit.Rate{Count: 6000, Per: time.Minute}

// clientNetwork returns the prefix that counts as a single client. That's one
// address for IPv4, and a /48 for IPv6, since one customer may have a prefix
// that large.
func clientNetwork(client net.Conn) netip.Prefix {
	addr := normalizeAddr(client.RemoteAddr()).Addr()
	return netip.PrefixFrom(addr, min(addr.BitLen(), 48)).Masked()
}

// acquire counts a new session, which the caller must later release. If a limit
// has been reached, it returns the SMTP reply to reject the client with instead.
// If another session had to make room, it's returned for the caller to close.
func (s *Sessions) acquire(sess *session, maxSessions int) (evicted *session, rejection *mail.Reply) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byNetwork == nil {
		s.byNetwork = map[netip.Prefix]map[*session]bool{}
		s.limiter = limit.New(connectionRate)
	}

	held := len(s.byNetwork[sess.network])
	if held >= maxSessions/sessionShares {
		return nil, reply.BusyClient.Reply()
	}
	if !s.limiter.Allow(sess.network, time.Now()) {
		return nil, reply.ConnectionRate.Reply()
	}

	if s.total >= maxSessions {
		// Only evict from a client that will still have as many sessions as this
		// one, or equally busy clients would keep interrupting each other.
		busiest := s.busiestClient()
		if len(busiest) <= held+1 {
			return nil, reply.Busy.Reply()
		}
		evicted = longestIdle(busiest)
		s.remove(evicted)
	}

	if held == 0 {
		s.byNetwork[sess.network] = map[*session]bool{}
	}
	s.byNetwork[sess.network][sess] = true
	s.total++
	return evicted, nil
}

// busiestClient returns the sessions of the client that has the most. s.mu must
// be held.
func (s *Sessions) busiestClient() (busiest map[*session]bool) {
	for _, sessions := range s.byNetwork {
		if len(sessions) > len(busiest) {
			busiest = sessions
		}
	}
	return busiest
}

func longestIdle(sessions map[*session]bool) (idlest *session) {
	for sess := range sessions {
		if idlest == nil || sess.lastActive.Load() < idlest.lastActive.Load() {
			idlest = sess
		}
	}
	return idlest
}

func (s *Sessions) release(sess *session) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.remove(sess)
}

// remove stops counting sess, unless it has already been evicted. s.mu must be held.
func (s *Sessions) remove(sess *session) {
	sessions := s.byNetwork[sess.network]
	if !sessions[sess] {
		return
	}
	s.total--
	delete(sessions, sess)
	if len(sessions) == 0 {
		delete(s.byNetwork, sess.network)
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
