package smtpd

import (
	"net"
	"net/netip"
	"time"

	"mailraft/internal/limit"
	"mailraft/smtpd/wire"
)

// handshakeLog decides which failed TLS handshakes are logged. Anybody can make
// handshakes fail, so the number of lines is limited for each client and for all
// clients together. The first limit alone would not stop a flood from many addresses,
// and with the second alone one client could hide the failures of all others.
type handshakeLog struct{ perClient, all *limit.Limiter }

func newHandshakeLog() handshakeLog {
	return handshakeLog{
		perClient: limit.New(limit.Rate{Count: 1, Per: time.Minute}),
		all:       limit.New(limit.Rate{Count: 60, Per: time.Minute}),
	}
}

// allow reports whether a failure of a client in network is logged.
func (l handshakeLog) allow(network netip.Prefix, now time.Time) bool {
	return l.perClient.Allow(network, now) && l.all.Allow(netip.Prefix{}, now)
}

// handshakeFailed counts a failed TLS handshake, and logs it if the limits allow.
// Without the log line an administrator could not find out why a sender's mail
// does not arrive: the client gets no SMTP reply, and has sent no command about mail.
func (s *Server) handshakeFailed(c *wire.Conn, listener net.Addr, err error) {
	s.stats.increment(&s.stats.TLSErrors)
	cl := clientOf(c)
	if s.handshakeLog.allow(cl.network, time.Now()) {
		s.log.Info("TLS handshake failed", "session", cl.session, "remote", cl.address,
			"listener", listener.String(), "role", cl.listener.Role.String(), "error", err)
	}
}
