package smtpd

import (
	"net"
	"net/netip"
	"time"

	"mailraft/internal/limit"
	"mailraft/smtpd/wire"
)

// handshakeLog rate-limits log messages about failed TLS handshakes, which
// anyone can trigger. It needs both a per-client and a global limit. The first
// keeps one client from crowding out everyone else's failures, and the second
// stops a flood from many addresses.
type handshakeLog struct{ perClient, all *limit.Limiter }

func newHandshakeLog() handshakeLog {
	return handshakeLog{
		perClient: limit.New(limit.Rate{Count: 1, Per: time.Minute}),
		all:       limit.New(limit.Rate{Count: 60, Per: time.Minute}),
	}
}

// allow reports whether to log a failure from the client identified by limitKey.
func (l handshakeLog) allow(limitKey netip.Prefix, now time.Time) bool {
	// Limiters count by prefix, so the global one uses the zero prefix for everyone.
	return l.perClient.Allow(limitKey, now) && l.all.Allow(netip.Prefix{}, now)
}

// handshakeFailed counts a failed TLS handshake and logs it, subject to rate
// limits. The client never gets as far as MAIL or an SMTP rejection, so this
// log line is the administrator's only clue as to why its mail isn't arriving.
func (s *Server) handshakeFailed(c *wire.Conn, listener net.Addr, err error) {
	s.stats.increment(&s.stats.TLSErrors)
	cl := clientOf(c)
	if s.handshakeLog.allow(cl.limitKey, time.Now()) {
		s.log.Info("TLS handshake failed", "session", cl.sessionID, "remote", cl.ipText,
			"listener", listener.String(), "role", cl.listener.Role.String(), "error", err)
	}
}
